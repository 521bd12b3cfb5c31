// Package membership determines which peers take part in a run. It discovers peers by gossip, and
// agrees with them by Paxos on a sequence of views: numbered lists of peers, identical on all
// members. The members of a view are its peers and its witnesses, which vote but do not train.
//
// [Start] makes this process a peer, [Node.Next] waits for a view that it
// belongs to:
//
//	node, err := membership.Start(ctx, cfg)
//	…
//	view, err := node.Next(ctx, 0)
//
// Gossip only finds peers and carries messages; it decides nothing. The files:
//
//	node.go             the API of a Node
//	loop.go             its goroutine, which drives the consensus
//	internal/consensus  who is in a view: the members of the view before agree on it
//	internal/relay      how a peer is reached, also behind a NAT, and whether it is dead
//	join.go             how a newcomer finds the group
//	admission.go        how it is let in
//	partition.go        what a peer does that cannot reach a quorum; witnesses
//	gossip.go           memberlist, and sending messages with it
//	port.go             the one port that a peer has
//	internal/hello      how each connection to that port begins
//	service.go          streams between members, for the layer above
//	control.go          HTTP for launchers and tools, and the TLS of a run
//	ticket.go           joining without knowing the secret
//	config.go           settings, also those of other launchers
package membership

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/relay"
)

// A Peer is one process of the run. Its ID is new at every start and never reused, so its Paxos
// promises need not be stored on disk.
type Peer struct {
	ID   string
	Addr string // host:port of its gossip, TCP and UDP
	Meta []byte // opaque here: what the others need to open links to it

	// Witness marks a member that has no model and only votes.
	Witness bool `json:",omitempty"`
}

// Outwards reports whether nobody can dial the peer: it only dials others, as from behind
// a NAT or a firewall. Its Addr is virtual: only members know a route to it.
func (p Peer) Outwards() bool { return OnlyDialsOut(p.Addr) }

// A View is one generation of the group: its number, and the peers that
// take part in it, in rank order.
type View struct {
	Epoch uint64 // its number
	Group string // ID of the founder, plus a suffix for each last stand (a view decided without a quorum)
	Peers []Peer

	// Witnesses vote on the next view like the peers, and have no rank.
	Witnesses []Peer `json:",omitempty"`
	// Prefer names the peer whose half continues when the group is cut in two: an ID, or the part
	// of one before its last dash. It is the same in all views of a group.
	Prefer string `json:",omitempty"`
	// Limit is the maximum number of peers; 0: no limit. It is the same in all views of a group.
	Limit int `json:",omitempty"`
	// Quarantine is the number of ticks after this view in which no newcomer is admitted, because
	// it or an earlier view left out the peers in LeftOut, which may be alive. It ends early if
	// they are proven dead; see docs/protocol.md.
	Quarantine int    `json:",omitempty"`
	LeftOut    []Peer `json:",omitempty"`
}

// Rank returns a peer's index in Peers, or -1 if it is not in the view or is a witness.
func (v View) Rank(id string) int {
	return slices.IndexFunc(v.Peers, func(p Peer) bool { return p.ID == id })
}

var (
	// ErrExcluded reports that the group has decided a view without this peer. The process may
	// join again under another ID.
	ErrExcluded = errors.New("membership: the group went on without this peer")
	// ErrStranded reports that most members are dead, and that no peer could tell whether they
	// had excluded this one before they died.
	ErrStranded = errors.New("membership: stranded")
	// ErrClosed reports that the node was closed.
	ErrClosed = relay.ErrClosed
)

func randomBytes(n int) []byte {
	b := make([]byte, n)
	rand.Read(b) // never fails
	return b
}

const module = "github.com/ringrun/ringrun"

// Version returns the version of this module in the running program: a tag, or date and commit,
// with +dirty for uncommitted changes; or "(devel)" if the build did not record one.
func Version() string { return version() }

var version = sync.OnceValue(func() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "(devel)"
	}
	for _, m := range append(info.Deps, &info.Main) {
		if m.Path == module && m.Version != "" {
			return m.Version
		}
	}
	return "(devel)"
})

// publicView converts a view. Peer, View and End have the fields of those in package consensus, but
// an alias of a type in another package would be an incompatible change of this one.
func publicView(v consensus.View) View {
	return View{
		Epoch: v.Epoch, Group: v.Group, Peers: peersOf(v.Peers), Witnesses: peersOf(v.Witnesses),
		Prefer: v.Prefer, Limit: v.Limit, Quarantine: v.Quarantine, LeftOut: peersOf(v.LeftOut),
	}
}

func peersOf(all []consensus.Peer) (out []Peer) {
	for _, p := range all {
		out = append(out, Peer(p))
	}
	return out
}

// OnlyDialsOut reports whether addr is the virtual address of a peer that cannot be dialed, as behind
// a NAT. Members can reach it, and so can a ControlClient that has contacted a member before.
func OnlyDialsOut(addr string) bool { return relay.OnlyDialsOut(addr) }

// MaxPeers is how many members a view can have.
const MaxPeers = consensus.MaxPeers

// An End describes how a run has ended.
type End struct {
	Group string
	Epoch uint64 // the view whose members finished
	Steps uint64 // as counted by the caller of Node.Finish
}

// An EndedError reports that the run has ended. Next returns it.
type EndedError struct{ End }

func (e *EndedError) Error() string {
	return fmt.Sprintf("membership: the run has ended in view %d, after step %d", e.Epoch, e.Steps)
}

type (
	// A Rehearsal holds the parameters of a simulation of many peers in one process.
	Rehearsal = consensus.Rehearsal
	// A Rehearsed is a running simulation, to which Kill and Join apply further changes.
	Rehearsed = consensus.Rehearsed
	// A Cost is the time and traffic of a simulated view change.
	Cost = consensus.Cost
)

// Rehearse starts a simulation: the first peer founds the group, and all others join at about the
// same time. It returns when they agree on a view.
func Rehearse(ctx context.Context, r Rehearsal) (*Rehearsed, Cost, error) {
	return consensus.Rehearse(ctx, r)
}

// A Notice is a membership event; see Config.Notice.
type Notice struct {
	What  What
	Peer  string // ID of the peer concerned
	Addr  string // of that peer
	Epoch uint64 // of the view concerned
	Text  string
}

// What is the kind of a Notice.
type What string

const (
	Wanted    What = "wanted"    // a successor of view Epoch is wanted; Text says why
	Suspected What = "suspected" // Peer keeps the others waiting: it is probed
	Proven    What = "proven"    // Peer is proven dead
	Leaving   What = "leaving"   // Peer has asked to leave
	Proposed  What = "proposed"  // Peer proposes the successor of view Epoch
	Decided   What = "decided"   // view Epoch is decided
	LeftOut   What = "left out"  // view Epoch is without this peer
	Paused    What = "paused"    // this peer is waiting for a quorum; Text says why
	Resumed   What = "resumed"   // the pause is over
)

// notices calls Config.Notice with what has changed in the agreement since the last update. It
// belongs to the node's goroutine.
type notices struct {
	tell     func(Notice)
	epoch    uint64
	wanted   bool
	excluded bool
	paused   bool
	voted    consensus.Ballot
	told     map[Notice]bool // notices about peers already sent in this view
}

func newNotices(tell func(Notice)) *notices {
	return &notices{tell: tell, told: map[Notice]bool{}}
}

// update emits a Notice for each change since the last call.
func (n *notices) update(a *consensus.Agreement) {
	if n.tell == nil {
		return
	}
	s := a.Status()
	n.changes(a, s)
	if s.View.Epoch != n.epoch {
		n.epoch, n.voted, n.wanted = s.View.Epoch, consensus.Ballot{}, false
		clear(n.told)
		if !s.Excluded {
			n.tell(Notice{What: Decided, Epoch: n.epoch})
		}
	}
	if s.Excluded && !n.excluded {
		n.tell(Notice{What: LeftOut, Epoch: n.epoch})
	}
	n.excluded = s.Excluded
	if s.Paused != n.paused {
		n.paused = s.Paused
		n.pause(s.Paused, "most of the view are dead, and the others may have gone on without this peer")
	}
}

// changes emits the notices that precede the next view.
func (n *notices) changes(a *consensus.Agreement, s consensus.Status) {
	if s.Wanted && !n.wanted {
		n.tell(Notice{What: Wanted, Epoch: n.epoch, Text: a.Reason()})
	}
	n.wanted = s.Wanted
	about := func(what What, p consensus.Peer) {
		notice := Notice{What: what, Peer: p.ID, Addr: p.Addr, Epoch: n.epoch}
		if !n.told[notice] {
			n.told[notice] = true
			n.tell(notice)
		}
	}
	all := s.View.Members()
	for _, p := range all {
		dead, leaving := a.Departure(p.ID)
		if dead {
			about(Proven, p)
		}
		if leaving && !s.Excluded {
			about(Leaving, p)
		}
	}
	if s.Wanted {
		for _, p := range a.Suspects() {
			about(Suspected, p)
		}
	}
	if r := s.Voted.Rank; s.Voted != n.voted && r >= 0 && r < len(all) {
		n.tell(Notice{What: Proposed, Peer: all[r].ID, Epoch: n.epoch})
	}
	n.voted = s.Voted
}

// pause emits Paused or Resumed.
func (n *notices) pause(begins bool, why string) {
	what := Resumed
	if begins {
		what = Paused
	}
	if n.tell != nil {
		n.tell(Notice{What: what, Epoch: n.epoch, Text: why})
	}
}

// Package membership determines which peers take part in a run. It discovers peers by gossip, and
// agrees with them by Paxos on a sequence of views: numbered lists of peers, identical on all
// members. The members of a view are its peers and its witnesses, which vote but do not train.
//
// This package serves ringrun itself, and programs that form their own group of peers without package elastic.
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
//	membership.go       what the package returns: Peer, View, End and the errors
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
//	requests.go         what a launcher may tell a node: deaths, and a better address
//	ticket.go           joining without knowing the secret
//	guest.go            peers that have joined so, and how the owner shuts them out
//	internal/trust      the keys of the owner, of guests and of each peer
//	notice.go           events of a view change, for logs and tools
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

// A Peer is a member of the run: a process that trains, or a witness. Its ID is new at every start and
// never reused, so its Paxos promises need not be stored on disk.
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

// A View is a numbered list of the peers that train together, in rank order. Every join, leave or
// death leads to the next view.
type View struct {
	Epoch uint64 // the view's number; not an epoch of training
	Group string // ID of the peer that began the run, plus a suffix for each view decided without a quorum
	Peers []Peer

	// Witnesses vote on the next view like the peers, and have no rank.
	Witnesses []Peer `json:",omitempty"`
	// Prefer names the peer whose half continues when the group is cut in two: an ID, or the part
	// of one before its last dash. It is the same in all views of a group.
	Prefer string `json:",omitempty"`
	// Limit is the maximum number of peers; 0: no limit. It is the same in all views of a group.
	Limit int `json:",omitempty"`
	// Quarantine is the number of ticks of the consensus, after this view, in which no newcomer is
	// admitted, because this view or an earlier one excluded the peers in LeftOut, which may be alive.
	// The quarantine ends early if they are proven dead; see docs/internals/protocol.md.
	Quarantine int    `json:",omitempty"`
	LeftOut    []Peer `json:",omitempty"`
}

// Rank returns a peer's index in Peers, or -1 if it is not in the view or is a witness.
func (v View) Rank(id string) int {
	return slices.IndexFunc(v.Peers, func(p Peer) bool { return p.ID == id })
}

var (
	// ErrExcluded reports that the group has decided a view without this peer. The process may
	// join again under another ID. A peer that missed the decision learns of it from the first member that it
	// talks to.
	ErrExcluded = errors.New("membership: the group continued without this peer")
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

// publicView converts a view. The types of package consensus have an index that only it needs, and know no addresses.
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
type End = consensus.End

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

package membership

import "github.com/ringrun/ringrun/membership/internal/consensus"

// Notices report each stage of a view change to the program, which logs them or shows them. The node's
// goroutine derives them by comparing the state of the consensus with the one that it saw last.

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
	// Moved says that this peer's address in the view is no longer its host's; it listens at Addr.
	// Members relay for it, and it should Retire and join again under a new ID.
	Moved What = "moved"
)

// notices calls Config.Notice with what has changed in the consensus since the last update. It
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
		n.pause(s.Paused, "most members of the view are dead, and the others may have continued without this peer")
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

// moved emits Moved.
func (n *notices) moved(self, addr string) {
	if n.tell != nil {
		n.tell(Notice{What: Moved, Peer: self, Addr: addr, Epoch: n.epoch})
	}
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

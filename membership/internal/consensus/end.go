package consensus

import (
	"maps"
	"slices"
)

// The end of a run, and notifying peers that have missed it. Once all members of a view have
// finished their work, the run has ended for everybody: no later view could do more. Until it
// leaves, a finished peer sends an "over" message to each peer that asks for a view, wants to join,
// or was left out of a view. A peer that was stopped finds the message among its packets when it
// resumes; an unreachable one may learn it from its launcher. In this message, unlike in others,
// Epoch is the number of the last view.

// An ending holds the end of the run, once known, and the peers that may not know of it.
type ending struct {
	*member
	end      *End                   // nil until the run has ended
	finished bool                   // this peer has called Finish
	missing  map[string]missingPeer // peers that were left out of a view
	mayEnd   func(id string) bool   // Config.MayEnd
	seekTill int                    // tick until which they are probed
}

// An End describes how a run has ended.
type End struct {
	Group string
	Epoch uint64 // the view whose members finished
	Steps uint64 // as counted by the caller
}

const (
	// seekTime is for how many ticks after a call of Missing the left-out peers are probed.
	seekTime = 40
	// returnTime is for how many ticks a left-out peer stays missing after proof of its death:
	// the proof may come from the same process under a new ID, which is about to rejoin.
	returnTime = 40
)

// A missingPeer was left out of a view.
type missingPeer struct {
	peer Peer
	till int // tick at which the entry expires; 0 until the peer is proven dead
}

// begin records the peers that a new view leaves out, and forgets those that are back.
func (o *ending) begin() {
	for _, p := range o.view.LeftOut {
		if !p.Witness { // a witness has no use for the result
			o.missing[p.ID] = missingPeer{peer: p}
		}
	}

	// A peer comes back under a new ID, but at its old address. So does its replacement.
	maps.DeleteFunc(o.missing, func(id string, m missingPeer) bool {
		return o.view.has(id) || slices.ContainsFunc(o.view.Peers, func(p Peer) bool { return p.Addr == m.peer.Addr })
	})
}

func (o *ending) died(id string) {
	if m, was := o.missing[id]; was && m.till == 0 {
		o.missing[id] = missingPeer{m.peer, o.now + returnTime}
	}
}

// absent returns the peers that this view or an earlier one left out and that may be alive.
func (o *ending) absent() []Peer {
	maps.DeleteFunc(o.missing, func(_ string, m missingPeer) bool { return m.till > 0 && o.now > m.till })
	var out []Peer
	for _, id := range slices.Sorted(maps.Keys(o.missing)) {
		out = append(out, o.missing[id].peer)
	}
	return out
}

// finish also tells the members that are leaving already, whom remind spares: they wait until they have heard from all.
func (o *ending) finish(e End) {
	if o.finished {
		return
	}
	o.end, o.finished = &e, true
	for _, p := range slices.Concat(o.others(func(string) bool { return true }), o.absent()) {
		o.tell(p)
	}
}

func (o *ending) tell(to Peer) {
	o.out = append(o.out, Message{
		Kind: kindOver, Group: o.end.Group, From: o.self.ID, Addr: o.self.Addr, To: to.ID,
		Epoch: o.end.Epoch, Steps: o.end.Steps, Dest: to.Addr,
	})
}

// remind sends "over" again to the peers that may have missed it.
func (o *ending) remind() {
	for _, p := range slices.Concat(o.view.Members(), o.absent()) {
		if p.ID != o.self.ID && o.stays(p.ID) {
			o.tell(p)
		}
	}
}

// expectsView reports whether the sender of such a message does not know that the run is over.
func (k kind) expectsView() bool {
	switch k {
	case KindJoin, kindAsk, kindRenew, kindPrepare, kindAccept:
		return true
	}
	return false
}

// Finish records that all members of the view have finished. From then on this peer notifies
// every peer that may not know it.
func (a *Agreement) Finish(e End) { a.ending.finish(e) }

// Missing returns the peers that may still join: waiting newcomers, and left-out peers that are not
// proven dead. For the next seekTime ticks Suspects returns the latter.
func (a *Agreement) Missing() []Peer {
	a.ending.seekTill = a.now + seekTime
	return slices.Concat(a.ending.absent(), a.joins.awaited())
}

// HearEnd records the end of the run as reported by peer from, or by a launcher if from is "". A member takes
// it from a peer that may not end the run only as that peer's leave. If the run has ended indeed, this one finds that
// it has no step left.
func (a *Agreement) HearEnd(from string, e End) {
	if a.view.Group != "" && e.Group != a.view.Group && !descends(e.Group, a.view.Group) && !descends(a.view.Group, e.Group) {
		a.foreign = e.Group
		return
	}
	if a.view.has(from) {
		a.leaving[from] = true
	}
	doubted := from != "" && a.ending.mayEnd != nil && !a.ending.mayEnd(from) && a.view.has(a.self.ID)
	if !a.ending.finished && !doubted {
		a.ending.end = &e
	}
}

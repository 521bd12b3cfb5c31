package consensus

import (
	"maps"
	"slices"
)

// An ending is what this peer knows of the end of the run, and who may not know of it.
//
// When all members of a view have done all that was to be done, the run is over for everybody: no
// later view could do more. A peer that has finished sends "over" to whoever asks, wants in, or was
// left out, until it leaves. One that was stopped meanwhile finds that among its packets when it
// goes on; one that nobody could reach may hear it from its launcher. Unlike in other messages,
// Epoch is the number of the last view.
type ending struct {
	*member
	end      *End                   // the run is over
	finished bool                   // and we have seen to that ourselves
	missing  map[string]missingPeer // who was left out of a view
	seekTill int                    // tick until which they are probed
}

// An End says how a run has ended.
type End struct {
	Group string
	Epoch uint64 // of the view whose members had done everything
	Steps uint64 // as the layer above counts them
}

const (
	// seekTime is for how many ticks after Missing those who were left out are probed.
	seekTime = 40
	// returnTime is for how many ticks a peer that was left out is missed after it is
	// proven that it has gone: it may be the same process under another ID that proves
	// that, and asks to be let in next.
	returnTime = 40
)

// A missingPeer was left out of a view.
type missingPeer struct {
	peer Peer
	till int // the tick until which it is missed; 0: as long as it is not proven dead
}

// begin records who is left out of a new view.
func (o *ending) begin() {
	for _, p := range o.view.LeftOut {
		if !p.Witness { // which has no use for the result
			o.missing[p.ID] = missingPeer{peer: p}
		}
	}
	for _, p := range o.view.Members() {
		delete(o.missing, p.ID)
	}
}

func (o *ending) died(id string) {
	if m, was := o.missing[id]; was && m.till == 0 {
		o.missing[id] = missingPeer{m.peer, o.now + returnTime}
	}
}

// absent returns who was left out of this view or one before it, and may live.
func (o *ending) absent() []Peer {
	maps.DeleteFunc(o.missing, func(_ string, m missingPeer) bool { return m.till > 0 && o.now > m.till })
	var out []Peer
	for _, id := range slices.Sorted(maps.Keys(o.missing)) {
		out = append(out, o.missing[id].peer)
	}
	return out
}

func (o *ending) finish(e End) {
	if o.finished {
		return
	}
	o.end, o.finished = &e, true
	for _, p := range o.absent() {
		o.tell(p)
	}
}

func (o *ending) tell(to Peer) {
	o.out = append(o.out, Message{
		Kind: kindOver, Group: o.end.Group, From: o.self.ID, Addr: o.self.Addr, To: to.ID,
		Epoch: o.end.Epoch, Steps: o.end.Steps, Dest: to.Addr,
	})
}

// remind says it again to those who may not have heard it.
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

// Finish says that all members of the view have done everything. From now on we tell
// everybody who may not know it.
func (a *Agreement) Finish(e End) { a.ending.finish(e) }

// Missing returns who may yet come: newcomers that wait to be let in, and who was left
// out of a view and is not proven dead. For a while the latter are suspects.
func (a *Agreement) Missing() []Peer {
	a.ending.seekTill = a.now + seekTime
	return slices.Concat(a.ending.absent(), a.joins.awaited())
}

// HearEnd records that the run is over, as a peer says, or with from == "" a launcher.
func (a *Agreement) HearEnd(from string, e End) {
	switch {
	case a.view.Group != "" && e.Group != a.view.Group && !descends(e.Group, a.view.Group) && !descends(a.view.Group, e.Group):
		a.foreign = e.Group
	case a.ending.finished:
		if a.view.has(from) {
			a.leaving[from] = true
		}
	default:
		a.ending.end = &e
	}
}

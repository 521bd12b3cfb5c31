package elastic

import "cmp"

// This file has what a status says about the place of a peer in its program; see lockstep_turns.go.

// A Place is a point in the program of a Lockstep. Later points have higher numbers, in the order of the first three fields.
type Place struct {
	// Call counts the calls from 1 on, and Batch is the first batch of the step in that call.
	Call, Batch int
	// Exchange is 0 between two steps, and grows within a step.
	Exchange int `json:",omitempty"`

	// Kind describes the collectives of an exchange. Only peers with the same Kind make it together.
	Kind uint64 `json:",omitempty"`
	// IsOptional is set for an exchange that other peers may leave out without a fault.
	IsOptional bool `json:",omitempty"`
	// HasLeft is set if the program has left the call.
	HasLeft bool `json:",omitempty"`
	// LeftIn is the Batch of the step in which it has done so. The others leave after that step, unless their programs do so in it.
	LeftIn int `json:",omitempty"`
}

func (p Place) compare(q Place) int {
	return cmp.Or(cmp.Compare(p.Call, q.Call), cmp.Compare(p.Batch, q.Batch), cmp.Compare(p.Exchange, q.Exchange))
}

// A standing is the part of a status that decides the turns.
type standing struct {
	Place
	// CanGoOn is false on a peer that waits for the others outside of its steps, as in a Sum.
	CanGoOn bool `json:",omitempty"`
	// LacksState is set if its program may have made a State of its own, and the ring broke while that was being replaced.
	LacksState bool `json:",omitempty"`
}

package elastic

import (
	"encoding/json"
	"math"
	"sync/atomic"

	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
)

// State that a program has not registered begins anew when the run resumes. That shows in the updates: the first one after
// the checkpoint is like the very first of the run, although none in between was.

// An Update is for adapters: it describes how a step has moved the weights.
type Update struct {
	// Rule names the relation between the gradient and the change of the weights. It is empty if none was recognised.
	Rule string `json:",omitempty"`
	// Rate is the learning rate of that rule.
	Rate float64 `json:",omitempty"`
}

// A Restart is for adapters: it is what NoteUpdate has found.
type Restart int

const (
	// NoRestart is the result of all updates but the first after a checkpoint, and usually of that one too.
	NoRestart Restart = iota
	// RateRestart means that the learning rate is the first one again, and that the program has not asked for the step.
	RateRestart
	// RuleRestart means that the rule is the first one again, as it is when an optimizer has lost its moments.
	RuleRestart
)

// NoteUpdate is for adapters, which call it once for each update that they can describe.
func NoteUpdate(g *Group, u Update) Restart {
	r := &g.restarts
	isFirstResumed := r.resumedAt > 0 && r.resumedAt == g.sampler.Steps
	r.resumedAt = 0

	h := r.history
	if h == nil {
		if g.sampler.Steps == 0 && u.Rule != "" {
			r.history = &updateHistory{First: u}
		}
		return NoRestart
	}

	hasFirstRule := u.Rule == h.First.Rule
	hasFirstRate := hasFirstRule && math.Abs(u.Rate-h.First.Rate) <= rateTolerance*math.Abs(h.First.Rate)
	found := NoRestart
	switch {
	case !isFirstResumed:
	case hasFirstRule && h.Rule.hasLeftForGood():
		found = RuleRestart
	case hasFirstRate && h.Rate.hasLeftForGood() && !r.knowsStep.Load():
		found = RateRestart
	}

	h.Rule.add(hasFirstRule, isFirstResumed)
	h.Rate.add(hasFirstRate, isFirstResumed)
	return found
}

// rateTolerance covers the error of a rate that was estimated from rounded weights.
const rateTolerance = 2e-3

// restarts is the feature (see features.go) that carries the history of the updates through a checkpoint.
type restarts struct {
	noHooks
	history   *updateHistory // nil if this peer has missed the first step
	resumedAt uint64         // the steps of the checkpoint, until the first update after it
	knowsStep atomic.Bool    // the program has called Group.Steps or Group.OwnSteps
}

// An updateHistory compares the updates of a run with its first one.
type updateHistory struct {
	First      Update
	Rule, Rate departure
}

// A departure records whether a property of the updates has left its first value.
type departure struct {
	// Away counts the updates that had another value.
	Away int `json:",omitempty"`
	// MayReturn is set if the first value has come again after another, as in a cyclic schedule, or if it was left only when
	// the run resumed, as with another option.
	MayReturn bool `json:",omitempty"`
}

func (d *departure) add(isFirstValue, isFirstResumed bool) {
	if isFirstValue {
		d.MayReturn = d.MayReturn || d.Away > 0
		return
	}
	d.MayReturn = d.MayReturn || (isFirstResumed && d.Away == 0)
	d.Away++
}

// leastAway keeps a value that comes and goes, as with clipping, from counting as left in a very short run.
const leastAway = 8

func (d departure) hasLeftForGood() bool { return d.Away >= leastAway && !d.MayReturn }

func (r *restarts) fillCheckpoint(h *checkpoint.Header) {
	if r.history != nil {
		h.Updates, _ = json.Marshal(r.history) // it fails only for a rate that is not finite, and then none is stored
	}
}

func (r *restarts) readCheckpoint(h checkpoint.Header) {
	r.history = nil
	r.resumedAt = h.Steps

	saved := new(updateHistory)
	if json.Unmarshal(h.Updates, saved) == nil {
		r.history = saved
	}
}

package chaos

import (
	"errors"
	"fmt"
)

// An Audit checks that faults did not corrupt training. Add collects each peer's report of each committed
// step, with hashes of the state before and after, and Verify follows these hashes back from the end:
//
//   - The peers of a view must commit identical states.
//   - One chain of steps must lead to the final state, and use every sample once per epoch.
//   - Off that chain there may be only single steps, which a peer committed just before it died.
type Audit struct {
	steps  map[state]Step
	views  map[inView]Step
	before map[state]string // the hash that a state had before the program changed it
	last   Step
	err    error
}

// ErrAudit is wrapped by all errors of an [Audit].
var ErrAudit = errors.New("chaos: the audit has failed")

// A Step is what one peer reports about a step that it has committed.
type Step struct {
	ID    string `json:"id"`
	View  uint64 `json:"epoch"`
	Steps uint64 `json:"steps"` // committed, this one included
	Was   string `json:"was"`   // hash of the state before it
	Sum   string `json:"sum"`   // and after it
	Walk  int    `json:"walk"`  // completed epochs before this step
	Count int    `json:"count"` // size of the data set; 0 if the program samples by itself
	Taken []int  `json:"taken"` // positions of the samples used
}

// A state identifies the training state by step count and hash.
type state struct {
	steps uint64
	sum   string
}

type inView struct{ view, steps uint64 }

// Add adds the report of a step.
func (a *Audit) Add(s Step) {
	if a.steps == nil {
		a.steps, a.views = map[state]Step{}, map[inView]Step{}
	}
	if other, known := a.views[inView{s.View, s.Steps}]; known && other.Sum != s.Sum && a.err == nil {
		a.err = fmt.Errorf("%w: in view %d, %s and %s end step %d with different states (checksums %s and %s)",
			ErrAudit, s.View, other.ID, s.ID, s.Steps, other.Sum, s.Sum)
	}
	a.views[inView{s.View, s.Steps}] = s
	a.steps[state{s.Steps, s.Sum}] = s
	if s.Steps >= a.last.Steps {
		a.last = s
	}
}

// Change adds a peer's report that its program has changed the state after so many steps, from the hash was to sum.
func (a *Audit) Change(steps uint64, was, sum string) {
	if a.before == nil {
		a.before = map[state]string{}
	}
	a.before[state{steps, sum}] = was
}

// unchanged returns the state that a step has left, and that the program has changed into at.
func (a *Audit) unchanged(at state) state {
	for range len(a.before) { // changes may undo each other
		was, changed := a.before[at]
		if _, known := a.steps[at]; known || !changed {
			break
		}
		at.sum = was
	}
	return at
}

// Steps returns the number of the newest step.
func (a *Audit) Steps() uint64 { return a.last.Steps }

// Verify checks a run whose final state has the hash end; "" means that of the last reported step.
// It returns how many single steps were lost with the peers that committed them.
func (a *Audit) Verify(end string) (lost int, err error) {
	if a.err != nil {
		return 0, a.err
	}
	if a.steps == nil {
		return 0, fmt.Errorf("%w: no step was reported", ErrAudit)
	}
	if end == "" {
		end = a.last.Sum
	}
	at := state{a.last.Steps, end}
	history := map[state]bool{}
	walks := map[int]map[int]uint64{} // by epoch and position, the step that used the sample
	for at.steps > 0 {
		at = a.unchanged(at)
		s, known := a.steps[at]
		if !known {
			return 0, fmt.Errorf("%w: no peer has reported step %d, which produced the model with the checksum %s", ErrAudit, at.steps, at.sum)
		}
		if err := markConsumed(walks, s); err != nil {
			return 0, err
		}
		history[at] = true
		at = state{at.steps - 1, s.Was}
	}
	for w := range a.last.Walk { // all but the last one are complete
		if got := len(walks[w]); got != a.last.Count {
			return 0, fmt.Errorf("%w: walk %d has consumed %d of %d samples", ErrAudit, w, got, a.last.Count)
		}
	}
	return a.countLost(history)
}

// markConsumed records the samples of a step, and fails if one was already used in that epoch.
func markConsumed(walks map[int]map[int]uint64, s Step) error {
	if walks[s.Walk] == nil {
		walks[s.Walk] = map[int]uint64{}
	}
	for _, p := range s.Taken {
		if other, twice := walks[s.Walk][p]; twice {
			return fmt.Errorf("%w: position %d of walk %d was consumed twice, by steps %d and %d", ErrAudit, p, s.Walk, s.Steps, other)
		}
		walks[s.Walk][p] = s.Steps
	}
	return nil
}

// countLost counts the steps outside history. Two in a row are an error: a second group was training.
func (a *Audit) countLost(history map[state]bool) (int, error) {
	n := 0
	for at, s := range a.steps {
		if history[at] {
			continue
		}
		n++
		before := state{at.steps - 1, s.Was}
		if _, known := a.steps[before]; known && !history[before] {
			return 0, fmt.Errorf("%w: two groups: %s continued to step %d in view %d from a state that the other peers never had",
				ErrAudit, s.ID, s.Steps, s.View)
		}
	}
	return n, nil
}

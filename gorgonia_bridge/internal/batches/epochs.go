package batches

import (
	"bytes"
	"fmt"
	"iter"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// Epochs implements the method of bridge.Ring.
func (r *Ring) Epochs(n int) iter.Seq[int] {
	return func(yield func(int) bool) {
		if r.epoch != nil || r.call != nil {
			r.Fail(refuse("Epochs was called inside a loop over Epochs or Batches: use it only for the loop directly around Batches"))
			return
		}
		if r.hasEnded && r.err == nil {
			r.Fail(refuse("Epochs was called after Close: close the Ring after the last training"))
		}

		r.epochLoops++
		e := &epoch{ring: r, epochID: epochID{Loop: r.epochLoops}, count: n}
		r.epoch = e
		defer func() { r.epoch = nil }()

		for ; e.Number < n && !r.hasEnded; e.Number++ {
			if !r.isAlone {
				r.Fail(e.begin())
			}
			if r.hasEnded || !yield(e.Number) {
				return
			}
		}
	}
}

// An epoch is the place of this process in a loop over Epochs.
type epoch struct {
	ring *Ring
	epochID
	// count is the argument of Epochs.
	count int
	start epochStart
	// ordinals has the calls of each loop before this epoch.
	ordinals map[string]int

	// calls counts the calls of Batches that this process has made in the loop.
	calls int
	// hasSkipped is set from leaving out epochs until the run's state is installed.
	hasSkipped bool
	// draws and hasShuffled describe the use of Ring.Rand since the last call; see shuffles.go.
	draws       int
	hasShuffled bool
	// restoreWeights undoes lendWeights. It may be nil.
	restoreWeights func()
}

// begin moves on to the run's epoch if that is possible, and notes how the epoch starts.
func (e *epoch) begin() error {
	r := e.ring
	if err := e.enterEarly(); err != nil {
		return err
	}

	if saved := r.state.pending; saved != nil {
		// What the last epoch has concluded from the weights of another time must not add up to an early stop.
		if r.isBehind && saved.Epoch != nil {
			if err := r.state.variables.restore(e.start.Variables); err != nil {
				return err
			}
		}

		r.isBehind = true
		if saved.Epoch.canBeReachedFrom(e.epochID) {
			if saved.Epoch.Number >= e.count {
				return errNeverCurrent
			}
			if err := e.skipTo(saved); err != nil {
				return err
			}
		}
	}

	variables, err := r.state.variables.encode()
	if err != nil {
		return err
	}
	random, err := r.source.MarshalBinary()
	e.start = epochStart{Calls: r.calls, Random: random, Variables: variables}
	e.ordinals = maps.Clone(r.loops.calls)
	return err
}

// enterEarly gets the state of a run that has begun. The others then wait, so the run stays in its epoch until this peer is
// there. It enters under the run's identity, and its own model is compared with the state after the probe.
func (e *epoch) enterEarly() error {
	r := e.ring
	a := &r.admission
	if a.hasEntered || a.questions > 0 {
		return nil
	}

	run, err := r.lookAtRun()
	if err != nil || run.Identity == nil {
		return err
	}
	a.identity = *run.Identity
	a.admitIn = elastic.CurrentCall(r.ctx, r.group)
	return r.enter()
}

// skipTo puts this process at the start of the epoch of a state.
func (e *epoch) skipTo(saved *savedState) error {
	r := e.ring
	run := saved.Epoch
	e.hasSkipped = run.Number > e.Number
	e.Number = run.Number

	r.calls = run.Start.Calls
	maps.Copy(r.loops.calls, run.Ordinals)
	if err := r.source.UnmarshalBinary(run.Start.Random); err != nil {
		return fmt.Errorf("%w: its random numbers: %v", graph.ErrState, err)
	}

	variables := map[string][]byte{}
	for i, name := range saved.Variables {
		variables[name] = saved.variables[i]
	}
	maps.Copy(variables, run.Start.Variables)
	if err := r.state.variables.restore(variables); err != nil {
		return err
	}

	isSpeaker := r.admission.admitIn > 0 || r.group.Rank() == 0
	if e.hasSkipped && isSpeaker && len(saved.Variables) == 0 {
		fmt.Fprintf(os.Stderr, "bridge: this process begins at epoch %d. Variables such as a best loss have their initial values, unless they are given to Ring.Keep\n", e.Number)
	}
	return e.lendWeights(saved)
}

// lendWeights gives the parameters of VM their saved values, so that code before the first probe does not see untrained
// weights. They are found by name and shape, which proves nothing, so the probe gets the program's own values again.
func (e *epoch) lendWeights(saved *savedState) error {
	if len(e.ring.state.tensors) > 0 {
		return nil
	}

	var weights knownTensors
	for _, nodes := range e.ring.firstMachines {
		for i, node := range nodes {
			if p, err := graph.NewParam(node, graph.NameOf(node, i)); err == nil {
				weights.addWeight(p)
			}
		}
	}
	e.restoreWeights = preserve(weights)

	for _, t := range weights {
		at := slices.Index(saved.Tensors, t.name)
		if at < 0 || slices.Contains(saved.Tensors[at+1:], t.name) {
			continue
		}
		if err := t.elements().Read(bytes.NewReader(saved.tensors[at])); err != nil {
			return err
		}
	}
	return nil
}

// beginCall is called before the probe of each call of Batches.
func (e *epoch) beginCall() {
	e.calls++
	if e.restoreWeights != nil {
		e.restoreWeights()
		e.restoreWeights = nil
	}
}

func (e *epoch) endCall() {
	e.draws = 0
	e.hasShuffled = false
}

// currentEpoch returns the zero value outside of a loop over Epochs.
func (r *Ring) currentEpoch() epochID {
	if r.epoch == nil {
		return epochID{}
	}
	return r.epoch.epochID
}

// skippedTo returns the pending state if this process has left out epochs to reach it, and otherwise nil.
func (r *Ring) skippedTo() *savedState {
	if saved := r.state.pending; r.epoch != nil && r.epoch.hasSkipped && saved != nil && saved.Epoch != nil {
		return saved
	}
	return nil
}

// checkSchedule warns if the options of the solvers seem to depend on the epochs that this process has left out.
func (c *call) checkSchedule(saved *savedState) {
	run := saved.Epoch
	changed := c.changedOptions(saved)
	for i, option := range c.first.options {
		name, _, _ := strings.Cut(option, " ")
		if i >= len(run.Options) || option == run.Options[i] || changed[name] {
			continue
		}

		cause := "Unless you have changed the schedule, it depends on the epochs that were left out"
		if slices.Contains(run.FirstOptions, option) {
			cause = "A schedule that builds on earlier epochs has begun again"
		}
		c.ring.warnOnce("this process begins at epoch %d, where its solver has %s, but the run's had %s. %s: "+
			"set the option in each epoch, from its number or from a variable that is given to Ring.Keep", run.Number, option, run.Options[i], cause)
	}
}

// changedOptions returns the names of the options that the program has given a solver before its epochs, with other values
// than the program that saved a state.
func (c *call) changedOptions(saved *savedState) map[string]bool {
	changed := map[string]bool{}
	for _, s := range c.ring.state.solvers {
		at := slices.IndexFunc(saved.Solvers, func(record solverRecord) bool { return record.ID == s.id })
		if at < 0 || s.createdIn == c.ring.currentEpoch() {
			continue
		}
		for _, option := range s.inner.Options {
			if name, _, _ := strings.Cut(option, " "); !slices.Contains(saved.Solvers[at].Options, option) {
				changed[name] = true
			}
		}
	}
	return changed
}

// checkCatchingUp is called when the code after a finished call of Batches has run. A program that has asked Current
// by then, or has used Save, is prepared for that.
func (r *Ring) checkCatchingUp() {
	if r.asksIfCurrent {
		return
	}

	remedy := "count the epochs with Ring.Epochs"
	if r.epochLoops > 0 {
		remedy = "Epochs cannot leave these calls out, so evaluate only if Ring.Current is true"
	}
	if saved := r.state.pending; r.epoch != nil && saved != nil && saved.Epoch != nil && saved.Epoch.Shuffles {
		remedy = "Epochs leaves these calls out if each epoch's order comes from Ring.Rand().Perm, or if the slice of Shuffle is kept"
	}
	r.warnOnce("this process passes through calls of Batches that the run has finished. The code between them sees the weights of another time, "+
		"and may overwrite a saved model or stop early: %s; give Ring.Keep the variables that you decide by, and write files in Ring.Save", remedy)
}

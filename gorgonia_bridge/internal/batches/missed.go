package batches

import (
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// A step commits within Step, but the body goes on after that: it may write to the model, or leave the loop. An idle peer
// misses this code, and so does one that gets a later state. Such a peer runs it before it runs the body for another
// step, or ends the call. Telling it of a break would not do, since that may end the loop over the epochs too.

// makeUpStep is runMissedStep for a peer whose state has the writes of the body, if any are known.
// An idle peer stands in only once the body is known to write. The peers that saw its first write may have gone since.
func (c *call) makeUpStep() error {
	return c.runMissedStep(!c.ring.state.watchlist.hasWrites())
}

// runMissedStep runs the body for the last committed step, if this process has not. With lacksWrites it keeps what the
// body writes after Step. Otherwise the run only shows whether the body leaves the loop there.
func (c *call) runMissedStep(lacksWrites bool) error {
	if !c.hasMissedStep || c.ring.takesLocalSteps() { // a round commits outside of the body
		return nil
	}
	c.hasMissedStep = false

	r := c.ring
	l := r.state.watchlist
	defer r.state.tensors.preserveStatistics()()
	l.takeStarts()
	undo := func() {
		l.undoAll()
		for _, t := range c.loop.turns {
			t.solver.inner.Tuning.Set(t.solver.agreed)
		}
	}
	onStep := func(turn int, solver *ringSolver, nodes gorgonia.Nodes) error {
		if turn < len(c.loop.turns) && c.loop.turns[turn].follow(solver, nodes) {
			graph.ZeroGradients(c.loop.turns[turn].params)
		}
		undo()
		return nil
	}

	next := r.state.Next
	for batch := (next - 1) / r.state.PerStep * r.state.PerStep; batch < next && c.canRun(); batch++ {
		takeBack := c.lendTotals()
		err := c.runBody(batch, onStep)
		takeBack()
		if err != nil {
			return err
		}
		if c.steps > 0 {
			break
		}
		undo()
	}

	if !lacksWrites {
		undo()
		return nil
	}

	r.noteKnowledge(func() {
		for w := range l.all {
			if w.solver != nil && slices.ContainsFunc(c.loop.turns, func(t *turn) bool { return t.solver == w.solver }) {
				w.solver.agreed = w.solver.inner.Tuning.Values()
			}
			w.isWritten = w.isWritten || w.differs()
		}
		l.keepWrites()
	})
	return nil
}

// noteEnd is called when a step or a round has moved the position, with its ballot. It ends the call if a body has left
// the loop. hasRun is false if this peer was idle in the last step.
func (c *call) noteEnd(total ballot, hasRun bool) {
	state := &c.ring.state
	switch {
	case total.leavers > 0:
		// Several peers leave on a condition that holds for a range of batches, and so also for their mean.
		state.Next = c.batches
		state.EndedIn = new(int(total.leftIn / total.leavers))
		c.hasMissedEnd = true
	case state.Next == c.batches:
		state.EndedIn = new(c.batches - 1)
		c.hasMissedEnd = !hasRun
	}
}

// runMissedEnd probes the batch in which the call has ended, so that the body leaves the loop here as it has elsewhere.
func (c *call) runMissedEnd() error {
	if !c.hasMissedEnd || !c.canRun() {
		return nil
	}

	state := &c.ring.state
	state.watchlist.takeStarts()
	_, err := c.probe(*state.EndedIn)
	state.watchlist.undoAll()
	state.watchlist.keepWrites()

	for _, t := range c.loop.turns { // the body may have left between its pass and Step
		graph.ZeroGradients(t.params)
	}

	if at := *state.EndedIn; !c.hasLeft && at < c.batches-1 && !c.ring.admission.hasStepped {
		c.ring.warnOnce("a break has ended the run's call of Batches (%s) in batch %d of %d, but this program does not break there: "+
			"it goes on after that call, without its other batches", c.site, at, c.batches)
	}
	return err
}

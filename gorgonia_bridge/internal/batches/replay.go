package batches

import "slices"

// The body may build a graph, or create a machine or a solver. A process that begins later lacks these, and the state can be
// installed only in what exists. So on its way to the state's call it replays the steps in which they were created: the body
// runs with Current false, and its passes are computed alone. The state then replaces whatever these have computed.
//
// It also replays the step in which the body has left the state's call.

// replay runs those steps of this call that a state needs, unless this process has run them.
func (c *call) replay(saved *savedState) {
	r := c.ring
	here := r.origin()
	here.InBody, here.Call = true, c.name

	var batches []int
	for _, at := range saved.bodyOrigins() {
		if here.Batch = at.Batch; at == here && at.Batch >= c.firstUnrun && at.Batch < c.batches {
			batches = append(batches, at.Batch)
		}
	}

	// The body may have ended more than its loop, with a flag or a label. If it decides by the batch, it does so again.
	if saved.Break != nil && c.isAt(saved) && saved.Break.batch() >= c.firstUnrun && saved.Break.batch() < c.batches {
		batches = append(batches, saved.Break.batch())
	}

	slices.Sort(batches)
	for _, batch := range slices.Compact(batches) {
		c.replayStep(batch)
	}
}

// findModel is for a state that does not name the step in which the body has built the model: one of an older release, or of
// a program whose loops have been edited since. Such a body most likely does that for any batch which it does not skip.
func (c *call) findModel(saved *savedState) {
	vs := &c.ring.state.variables
	if !saved.isTrained() {
		return
	}

	for batch := c.firstUnrun; batch < min(max(saved.Next, 1), patience) && !vs.hasWeights(); batch++ {
		c.replayStep(batch)
	}
}

func (c *call) replayStep(batch int) {
	r := c.ring
	if c.hasLeft || r.hasEnded {
		return
	}

	r.admission.hasReplayed = true
	wasBehind := r.isBehind
	r.isBehind = true
	r.state.variables.beginReplay()
	c.runBody(&step{call: c, batch: batch, isReplay: true})
	r.state.variables.settle(newTensorInSteps)
	r.isBehind = wasBehind
}

func (s *savedState) isTrained() bool {
	return slices.ContainsFunc(s.variables, func(v savedVariable) bool { return v.IsTrained })
}

// bodyOrigins returns where the body has created the variables and the solvers of a state.
func (s *savedState) bodyOrigins() (all []origin) {
	for _, v := range s.variables {
		all = append(all, v.Created, v.Promoted)
	}
	for _, solver := range s.solvers {
		all = append(all, solver.Step)
	}
	return slices.DeleteFunc(all, func(at origin) bool { return !at.InBody })
}

// needsReplays reports whether the body has created a part of the state.
func (s *ringState) needsReplays() bool {
	return s.solvers.created[origin{InBody: true}] > 0 || slices.ContainsFunc(s.variables.list(), func(v *variable) bool { return v.Created.InBody || v.Promoted.InBody })
}

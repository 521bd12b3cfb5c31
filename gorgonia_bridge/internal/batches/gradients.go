package batches

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// A gradient stays in the tensor that Gorgonia or the program has given it, since the program may hold that tensor, and
// read or change it at any time. The Adapter copies from there. This file follows a gradient from its pass to its Step.

// noteGradient is called when a machine with the option VM has added to a tensor, which may be the gradient of a weight.
func (r *Ring) noteGradient(x tensor.Tensor) {
	c := r.call
	if x == nil || c == nil || c.step == nil || c.step.run.role != ownBatch || c.steps >= len(c.step.turns) {
		return
	}

	s := c.step
	t := s.turns[c.steps]
	i := slices.IndexFunc(t.params, func(p graph.Param) bool {
		return !p.Scalar() && p.Gradient() == gorgonia.Value(x) && graph.Accumulates(p.Node)
	})
	if i < 0 {
		return
	}

	if r.state.PerStep > 1 {
		t.computed[i] = t.fingerprintOfGradient(i)
	}
	if len(s.turns) == 1 && c.isBeforeStep && s.isLastBatch {
		t.adapter.Ready(i)
	}
}

// fingerprintOfGradient is never 0.
func (t *turn) fingerprintOfGradient(i int) uint64 {
	_, gradient, _ := t.params[i].Grad() // it is empty after an error, which Step reports
	return fingerprint(gradient.Bytes(), t.ring.call.step.writes.window) | 1
}

// checkGradients warns if the body has changed a gradient since its pass.
func (t *turn) checkGradients() {
	for i, computed := range t.computed {
		if computed != 0 && computed != t.fingerprintOfGradient(i) {
			t.ring.warnOnce(changedWarning, t.weights[i].name)
		}
	}
}

const changedWarning = "gradients were changed between RunAll and Step, starting with that of %s. The change applies to each batch and not to the mean of the step. " +
	"That is the same for a mask, a factor or a penalty, but not for clipping: to clip the mean, give the solver WithClip or WithClipNorm"

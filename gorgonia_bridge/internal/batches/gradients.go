package batches

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// Gorgonia adds the result of a pass to a gradient, so the solver zeroes that. A machine with the option VM overwrites a
// zero gradient instead. In a loop with one Step, the turn follows what each gradient contains. That saves a search for
// nonzero elements before the pass and, if the peers of a host divide the update, the zeroing after it.
//
//	unknown ─ the machine finds zeros, and overwrites them ─▶ placed ─ Step ─▶ zeroed or spent
//	                                                            ▲                    │
//	                                                            └─── the next pass ──┘
//
// Any other sum leads back to unknown. So a program that adds up several passes, or presets its gradients, stays there.

// A content is what the memory of a gradient holds.
type content int

const (
	unknown content = iota
	placed          // the result of one pass
	zeroed
	spent // the values of the last step, which stand for zeros
)

// gradientOf returns the parameter whose gradient is x. The turn is nil if there is none, and unless a loop with one
// Step is running.
func (r *Ring) gradientOf(x tensor.Tensor) (t *turn, i int) {
	c := r.call
	if x == nil || c == nil || c.loop == nil || len(c.loop.turns) != 1 {
		return nil, 0
	}

	t = c.loop.turns[0]
	i = slices.IndexFunc(t.params, func(p graph.Param) bool {
		return !p.Scalar() && p.Gradient() == gorgonia.Value(x) && graph.Accumulates(p.Node)
	})
	if i < 0 {
		return nil, 0
	}
	return t, i
}

// isEmpty reports whether gradient i is known to have no value.
func (t *turn) isEmpty(i int) bool { return t.contents[i] == zeroed || t.contents[i] == spent }

// complete is called when a machine has written gradient i. In this peer's last batch of a step, the Adapter may send it.
func (t *turn) complete(i int, now content) {
	t.contents[i] = now

	c := t.ring.call
	if c.step == nil || !c.isBeforeStep || !c.step.isLastBatch {
		return
	}

	// The Adapter looks for a bound gradient only in its home.
	if home := t.homes.Current(i); home == nil || t.params[i].Gradient() == gorgonia.Value(home) {
		t.adapter.Ready(i)
	}
}

// An overwrittenNode is a parameter whose gradient the solver need not zero.
type overwrittenNode struct{ *gorgonia.Node }

func (overwrittenNode) GradientIsOverwritten() {}

// spend returns the argument for a solver's step in blocks, which may leave the placed gradients as they are.
func (t *turn) spend() []gorgonia.ValueGrad {
	model := t.model()
	for i, p := range t.params {
		if t.contents[i] == placed && t.homes.Current(i) != nil {
			t.contents[i] = spent
			model[i] = overwrittenNode{p.Node}
		}
	}
	return model
}

// noteZeroed is called after the Adapter has taken the gradients of a pass.
func (t *turn) noteZeroed() {
	for i, c := range t.contents {
		if c == placed {
			t.contents[i] = zeroed
		}
	}
}

// zeroIfSpent is called before anything reads gradient i, or adds to it.
func (t *turn) zeroIfSpent(i int) {
	if t.contents[i] == spent {
		t.adapter.Home(i).Zero()
		t.contents[i] = zeroed
	}
}

// forgetContents gives all gradients their true values, for code that the turn does not follow.
func (t *turn) forgetContents() {
	for i := range t.contents {
		t.zeroIfSpent(i)
	}
	clear(t.contents)
}

// zeroUncomputed zeroes the spent gradients that the pass before a Step has not written.
func (t *turn) zeroUncomputed() error {
	for i, c := range t.contents {
		if c != spent {
			continue
		}
		if _, isOurs := t.homes.Current(i).Engine().(*ringEngine); !isOurs {
			return refuse("a machine without Ring.VM was created on the graph of %s inside the loop over Batches (%s), and may have added to the gradient of the last step: "+
				"give it that option, or create it outside of the loop", t.weights[i].name, t.ring.call.site)
		}
		t.zeroIfSpent(i)
	}
	return nil
}

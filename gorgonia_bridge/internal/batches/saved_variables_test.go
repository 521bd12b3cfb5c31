package batches

import (
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// withTarget returns a program with a variable that it never trains. That begins as a copy of a weight, or with values of its own.
func withTarget(isCopy bool) ringProgram {
	return func(p *process) G.Nodes {
		building.Lock()
		g := G.NewGraph()
		m := &mlp{process: p, x: p.input(g, "x", 8), y: p.input(g, "y", 8), xs: dataOf(8), ys: dataOf(8)}
		w, target := p.weight(g, "w", 8, 8), p.weight(g, "target", 8, 8)
		m.weights = G.Nodes{w}
		m.vm = machineFor(errorOf(layerOf(m.x, w), layerOf(m.y, target)), p.adding, w)
		building.Unlock()

		if isCopy {
			copy(target.Value().(*tensor.Dense).Float64s(), w.Value().(*tensor.Dense).Float64s())
		}
		s := p.solver(adam())
		for range p.epochs(2) {
			m.epoch(s, w)
		}
		return m.weights
	}
}

// TestCopyOfAWeightIsNotReported runs two peers whose first weights differ.
func TestCopyOfAWeightIsNotReported(t *testing.T) {
	for isCopy, warning := range map[bool]string{true: "", false: `"target" (8, 8) of float64 is not trained`} {
		run := newRingRun(t, withTarget(isCopy))
		results := run.all(2)
		run.expect(results[0].weights, results...)
		run.expectWarning(warning)
	}
}

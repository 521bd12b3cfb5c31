package batches

import (
	"math/rand"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

// afterEachEpoch returns a program with batch norm that calls a function between its epochs.
func afterEachEpoch(f func(m *mlp)) ringProgram {
	return func(p *process) G.Nodes {
		m, _ := p.normalizedMLP()
		s := p.solver(adam())
		for range p.epochs(2) {
			m.epoch(s, m.weights...)
			f(m)
		}
		return m.weights
	}
}

// evaluateInSecondGraph uses the weights of m, but not its running statistics.
func evaluateInSecondGraph(m *mlp) {
	building.Lock()
	g := G.NewGraph()
	x := m.input(g, "x", 5)
	var twins G.Nodes
	for _, w := range m.weights {
		twins = append(twins, G.NodeFromAny(g, w.Value(), G.WithName(w.Name())))
	}
	_, _, _, _, err := G.BatchNorm(layerOf(x, twins[0]), twins[1], twins[2], 0.1, 1e-5)
	must(err)
	vm := G.NewTapeMachine(g, m.ring.VM(), G.EvalMode())
	building.Unlock()

	m.let(x, m.xs, 0)
	_ = vm.RunAll() // the Ring has its error
}

var mistakes = map[string]ringProgram{
	"has a gradient from passes outside": afterEachEpoch(func(m *mlp) { m.pass(0) }),
	"call bridge.CopyNorms":              afterEachEpoch(evaluateInSecondGraph),
	"was created on the training graph": afterEachEpoch(func(m *mlp) {
		building.Lock()
		defer building.Unlock()
		G.NewTapeMachine(m.x.Graph(), G.EvalMode())
	}),
	"which the step has yet to use": withBody(func(m *mlp, s G.Solver, _, b int) {
		m.pass(b)
		m.ring.Sum(1, nil, func(int, []float64) { m.pass(0) })
		stepOn(s, m.weights...)
	}),
	"never changes the weights": func(p *process) G.Nodes {
		p.solver(G.NewAdamW())
		return nil
	},
	"to the velocity instead of the weights": func(p *process) G.Nodes {
		p.solver(G.NewMomentum(G.WithL2Reg(0.1)))
		return nil
	},
}

func TestMistakesAreRefused(t *testing.T) {
	for want, program := range mistakes {
		t.Run(want, func(t *testing.T) {
			r := aloneRing(t)
			untilRefused(program)(&process{ring: r, rows: programRows, initial: rand.New(rand.NewSource(0)), onBody: func(int) {}})
			expectRefusal(t, want, ringResult{err: r.Close()})

			peertest.Simulate(t, func(t *testing.T) { expectRefusal(t, want, newRingRun(t, program).all(1)...) })
		})
	}
}

func TestPassesOutsideOfTheLoopMayBeZeroed(t *testing.T) {
	program := afterEachEpoch(func(m *mlp) {
		m.pass(0)
		for _, w := range m.weights {
			gradient, err := w.Grad()
			must(err)
			G.ZeroValue(gradient)
		}
	})

	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, program)
		run.expect(plainWeights(program), run.all(2)...)
	})
}

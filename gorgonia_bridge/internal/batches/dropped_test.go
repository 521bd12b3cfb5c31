package batches

import (
	"runtime/debug"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

// Automatic collections are off, since those may free nothing while steps are running.
func TestDroppedGraphsAreFreed(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))

	peertest.Simulate(t, func(t *testing.T) {
		const epochs = 60
		most := 0
		program := func(p *process) G.Nodes {
			m := p.mlp(p.adding, "in", "out")
			s := p.solver(adam())
			for range epochs {
				m.epoch(s, m.weights...)

				g := G.NewGraph()
				x := p.input(g, "x", 5)
				layerOf(layerOf(x, p.weight(g, "in", 5, 3)), p.weight(g, "out", 3, 2))
				p.let(x, m.xs, 0)
				must(G.NewTapeMachine(g, p.replacing()).RunAll())
				if p.ring != nil {
					most = max(most, len(p.ring.state.variables.list()))
				}
			}
			return m.weights
		}

		run := newRingRun(t, program)
		run.expect(plainWeights(program), run.all(1)...)
		if most == 0 || most > epochs/2 {
			t.Errorf("the state has had %d variables", most)
		}
	})
}

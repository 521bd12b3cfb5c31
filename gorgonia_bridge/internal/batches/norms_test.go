package batches

import (
	"slices"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

// The generated loops compare batch norm with the plain program. These tests are of the cases in which it cannot be that.

func unsyncedNorms() option { return func(o *Options) { o.UnsyncedNorms = true } }

// normalized returns a program with batch norm over the rows that selectRows returns. extra runs before each Step.
func normalized(selectRows func(h *G.Node) *G.Node, extra func(m *mlp, b int)) ringProgram {
	return func(p *process) G.Nodes {
		building.Lock()
		g := G.NewGraph()
		m := &mlp{process: p, x: p.input(g, "x", 5), y: p.input(g, "y", 2), xs: dataOf(5), ys: dataOf(2)}
		m.weights = G.Nodes{p.weight(g, "in", 5, 2), p.weight(g, "scale", 1, 2), p.weight(g, "bias", 1, 2)}
		h, _, _, _, err := G.BatchNorm(selectRows(layerOf(m.x, m.weights[0])), m.weights[1], m.weights[2], 0.1, 1e-5)
		must(err)
		m.vm = machineFor(errorOf(h, selectRows(m.y)), p.vm, m.weights...)
		building.Unlock()

		s := p.solver(adam())
		for range p.epochs(2) {
			for b := range p.batches() {
				m.pass(b)
				extra(m, b)
				stepOn(s, m.weights...)
			}
		}
		return m.weights
	}
}

func allRows(h *G.Node) *G.Node { return h }
func nothingElse(*mlp, int)     {}

func TestUnsyncedBatchNorm(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		program := normalized(allRows, nothingElse)
		separate := aloneWeights(t, program, perStep(3))
		if whole := plainWeights(program, 3*programRows); slices.Equal(whole, separate) {
			t.Fatal("the statistics make no difference")
		}

		run := newRingRun(t, divided(3*programRows, program), unsyncedNorms())
		run.expect(separate, run.all(3)...)
		run.expectWarning("")
	})
}

func TestBatchNormWarnsWhereItIsNotOfTheWholeBatch(t *testing.T) {
	plain := divided(12, normalized(allRows, nothingElse))
	ghost := divided(12, normalized(func(h *G.Node) *G.Node { return G.Must(G.Slice(h, G.S(0, 3))) }, nothingElse))
	for want, prepare := range map[string]func(t *testing.T) *ringRun{
		"not that of the rows":     func(t *testing.T) *ringRun { return newRingRun(t, ghost) },
		"lacks the option Ring.VM": func(t *testing.T) *ringRun { return newRingRun(t, withoutVM(plain)) },
		"with RandomInputs":        func(t *testing.T) *ringRun { return newRingRun(t, plain, randomInputs(), perStep(3)) },
		"with -local": func(t *testing.T) *ringRun {
			run := newRingRun(t, plain)
			run.Configure = func(_ int, c *elastic.Config) { c.Local = 2 }
			return run
		},
	} {
		t.Run(want, func(t *testing.T) {
			peertest.Simulate(t, func(t *testing.T) {
				run := prepare(t)
				results := run.all(2)
				run.expect(results[0].weights, results...)
				run.expectWarning(want)
			})
		})
	}
}

func TestBatchNormRefusesAPassThatThePeersDoNotExpect(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		program := normalized(allRows, func(m *mlp, b int) {
			if b >= 3 {
				m.pass(b)
			}
		})
		for _, result := range newRingRun(t, divided(12, program)).all(3) {
			expectRefusal(t, "all must make the same passes", result)
		}
	})
}

// The second pass has other inputs whenever it runs, but leaves those of the first for the probes to see.
func TestBatchNormRefusesAPassThatCannotBeRepeated(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		runs := 0
		program := normalized(allRows, func(m *mlp, b int) {
			runs++
			m.pass(runs % 12)
			m.let(m.x, m.xs, b)
			m.let(m.y, m.ys, b)
		})
		expectRefusal(t, "other numbers when it was repeated", newRingRun(t, divided(12, program), perStep(3)).all(1)[0])
	})
}

func TestBatchNormMayChangeWhenARunResumes(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		program := divided(12, normalized(allRows, nothingElse))
		second := newRingRun(t, program)
		results := stopAndResume(t, newRingRun(t, program, unsyncedNorms()), second, 2)
		second.expect(results[0].weights, results...)
	})
}

func TestPeersMustAgreeOnBatchNorm(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		program := divided(12, normalized(allRows, nothingElse))
		results := newRingRun(t, func(p *process) G.Nodes {
			p.ring.UnsyncedNorms = p.ring.config.Membership.ID == "p2"
			return program(p)
		}).all(3)

		if results[0].err != nil || results[2].err == nil || !strings.Contains(results[2].err.Error(), "batch norm sums over the peers 0 times") {
			t.Errorf("results %+v", results)
		}
	})
}

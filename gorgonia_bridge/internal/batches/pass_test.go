package batches

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

func withRows(rows int, program ringProgram) ringProgram {
	return func(p *process) G.Nodes {
		p.rows = rows
		return program(p)
	}
}

func TestAnyNumberOfPeersDividesAnyBatch(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		for _, tt := range []struct{ rows, peers int }{{20, 3}, {7, 2}, {7, 4}, {3, 5}, {2, 2}} {
			program := withRows(tt.rows, unnamedWithSchedule)
			run := newRingRun(t, program)
			run.expect(plainWeights(program), run.all(tt.peers)...)
			run.expectWarning("")
		}
	})
}

func TestRingFollowsShares(t *testing.T) {
	var rows [2]int
	run := newRingRun(t, withBody(func(m *mlp, s G.Solver, _, b int) {
		m.pass(b)
		stepOn(s, m.weights...)
		rows[m.ring.group.Rank()] = m.ring.call.ownRows
	})).also(func(c *elastic.Config) { c.Shares = "3,1" })

	results := run.all(2)
	run.expect(results[0].weights, results...)
	if rows != [2]int{9, 3} {
		t.Errorf("the peers have computed %v rows, want 9 and 3", rows)
	}
}

// The program trains until the shares have changed.
func TestRingGivesAFasterPeerMore(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, func(p *process) G.Nodes {
			m := p.mlp(p.adding)
			s := p.solver(adam())
			for range p.ring.Epochs(500) {
				rows, isSlow := 0, false
				for b := range p.batches() {
					m.pass(b)
					stepOn(s, m.weights...)

					rows, isSlow = p.ring.call.ownRows, p.ring.group.Rank() == 1
					time.Sleep(time.Duration(rows*(1+3*p.ring.group.Rank())) * time.Millisecond)
				}
				if rows != programRows/2 {
					if isSlow != (rows < programRows/2) {
						t.Errorf("a peer has %d rows; is it the slow one: %v", rows, isSlow)
					}
					return m.weights
				}
			}
			t.Error("the slow peer has kept its share")
			return m.weights
		})
		results := run.all(2)
		run.expect(results[0].weights, results...)
	})
}

func TestRingOverlapsTheBackwardPass(t *testing.T) {
	run := newRingRun(t, func(p *process) G.Nodes {
		weights := convnet(p)
		if p.ring == nil {
			return weights
		}
		if s := p.ring.sums.all[0].adapter.Stats(); s.Steps == 0 || s.Early < 2*(s.Steps-1) || s.Redone > 0 {
			t.Errorf("%+v, want every gradient to be sent early", s)
		}
		return weights
	}).also(func(c *elastic.Config) { c.Transport = "tcp" })
	run.expect(plainWeights(convnet), run.all(2)...)
}

func TestRingWithACodec(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		for codec, tolerance := range map[string]float64{"int8": 0.02, "topk:0.5": 0.2, "auto": 0.02} {
			for _, program := range []ringProgram{unnamedWithSchedule, adversarial} {
				run := newRingRun(t, program)
				run.Codec = codec
				run.tolerance = 0
				results := run.replacePeer(5)
				run.expect(results[0].weights, results...)

				run.tolerance = tolerance
				run.expect(plainWeights(program), results...)
			}
		}
	})
}

// withNoise has dropout and a random node.
func withNoise(p *process) G.Nodes {
	building.Lock()
	g := G.NewGraph()
	m := &mlp{process: p, x: p.input(g, "x", 5), y: p.input(g, "y", 2), xs: dataOf(5), ys: dataOf(2)}
	m.weights = G.Nodes{p.weight(g, "in", 5, 3), p.weight(g, "out", 3, 2)}
	hidden := G.Must(G.Dropout(layerOf(m.x, m.weights[0]), 0.5))
	hidden = G.Must(G.Add(hidden, G.GaussianRandomNode(g, G.Float64, 0, 0.1, p.rows, 3)))
	m.vm = machineFor(errorOf(layerOf(hidden, m.weights[1]), m.y), p.adding, m.weights...)
	building.Unlock()

	s := p.solver(adam())
	for range p.ring.Epochs(programEpochs) {
		m.epoch(s, m.weights...)
	}
	return m.weights
}

func TestRandomOperationsFollowTheSeedAndTheStep(t *testing.T) {
	want := aloneWeights(t, withNoise)
	if slices.Equal(aloneWeights(t, withNoise, withSeed(1)), want) {
		t.Error("another seed trains the same model")
	}

	ringtest.NeedTier(t, ringtest.Merge)
	testThroughFaults(t, withNoise, want)
}

// normalized has batch norm, and returns its running statistics as well.
func normalized(p *process) G.Nodes {
	m, op := p.normalizedMLP()
	s := p.solver(adam())
	for range p.epochs(programEpochs) {
		m.epoch(s, m.weights...)
	}

	mean, variance := op.Stats()
	return append(m.weights, G.NewConstant(mean), G.NewConstant(variance))
}

func (p *process) normalizedMLP() (*mlp, *G.BatchNormOp) {
	building.Lock()
	defer building.Unlock()

	g := G.NewGraph()
	m := &mlp{process: p, x: p.input(g, "x", 5), y: p.input(g, "y", 2), xs: dataOf(5), ys: dataOf(2)}
	m.weights = G.Nodes{p.weight(g, "in", 5, 2), p.weight(g, "scale", 1, 2), p.weight(g, "bias", 1, 2)}
	h, _, _, op, err := G.BatchNorm(layerOf(m.x, m.weights[0]), m.weights[1], m.weights[2], 0.1, 1e-5)
	must(err)
	m.vm = machineFor(errorOf(h, m.y), p.adding, m.weights...)
	return m, op
}

func TestBatchNormIsThatOfTheWholeBatch(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	testThroughFaults(t, normalized, plainWeights(normalized))
}

func TestUnsyncedBatchNorm(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, normalized, unsyncedNorms())
		results := run.all(3)
		run.expect(results[0].weights, results...)
		run.expectWarning("")

		if math.Abs(results[0].weights[0]-plainWeights(normalized)[0]) < 1e-6 {
			t.Error("the statistics are those of the whole batch")
		}

		resumed := newRingRun(t, normalized)
		results = stopAndResume(t, newRingRun(t, normalized, unsyncedNorms()), resumed, 2)
		resumed.expect(results[0].weights, results...)
	})
}

// withoutVM leaves the machine as Gorgonia creates it.
func withoutVM(p *process) G.Nodes {
	p.initial.Seed(0)
	m := p.mlp(G.BindDualValues)
	s := p.solver(adam())
	for range p.epochs(programEpochs) {
		m.epoch(s, m.weights...)
	}
	return m.weights
}

func TestProgramWithoutVM(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, withoutVM)
		run.onBody = crashIn(5)
		results := run.all(3)
		run.expect(plainWeights(withoutVM), results[0], results[2])

		const advice = "pass ring.VM(weights...)"
		expectRefusal(t, advice, newRingRun(t, withoutVM).also(checkpointsIn(t.TempDir())).all(2)...)
	})
}

// spoils returns a program whose batch 1 has a NaN in the first epoch. With skips it leaves that batch out.
func spoils(skips bool) ringProgram {
	return func(p *process) G.Nodes {
		m, op := p.normalizedMLP()
		s := p.solver(adam())
		for epoch := range p.epochs(2) {
			m.xs = dataOf(5)
			if epoch == 0 {
				m.xs.Float64s()[5*(2*programRows-1)] = math.NaN()
			}

			for b := range p.batches() {
				if skips && epoch == 0 && b == 1 {
					continue
				}
				m.pass(b)
				stepOn(s, m.weights...)
			}
		}

		mean, variance := op.Stats()
		return append(m.weights, G.NewConstant(mean), G.NewConstant(variance))
	}
}

func TestStepWithANaNIsUndone(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		for peers := 1; peers <= 3; peers++ {
			run := newRingRun(t, spoils(false))
			isReported := false
			run.Heard = func(e peertest.Event) { isReported = isReported || strings.Contains(e.For, "the step changes nothing") }
			run.expect(plainWeights(spoils(true)), run.all(peers)...)
			if !isReported {
				t.Errorf("%d peers have not reported the step", peers)
			}
		}
	})
}

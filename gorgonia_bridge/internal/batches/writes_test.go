package batches

import (
	"reflect"
	"slices"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

// The generated loops compare what the body writes with the plain program. These tests have the rest.

func TestJudgeWrites(t *testing.T) {
	report := func(s standing, e entryReport) writeReport { return writeReport{s, map[string]entryReport{"w": e}} }
	untouched, written := entryReport{Hash: 1, MustAgree: true}, entryReport{Hash: 2, IsWritten: true, MustAgree: true}
	contested := entryReport{Hash: 1, IsContested: true}

	for name, tt := range map[string]struct {
		reports []writeReport
		want    []writeVerdict
	}{
		"nobody writes": {[]writeReport{report(inOwnBatch, untouched), report(inOwnBatch, entryReport{Hash: 3})}, nil},
		"one batch writes": {
			[]writeReport{report(inOwnBatch, untouched), report(inOwnBatch, written)},
			[]writeVerdict{{id: "w", differs: true, mustAgree: true, source: 0}},
		},
		"an idle peer has missed it": {
			[]writeReport{report(withoutRun, untouched), report(inOwnBatch, written)},
			[]writeVerdict{{id: "w", mustAgree: true, source: 1}},
		},
		"one peer's batches disagree": {[]writeReport{report(inOwnBatch, contested)}, []writeVerdict{{id: "w", differs: true, source: -1}}},
		"it is an input elsewhere": {
			[]writeReport{report(inOwnBatch, written), {Standing: inOwnBatch}},
			[]writeVerdict{{id: "w", differs: true, source: 0}},
		},
	} {
		if got := judgeWrites(tt.reports); !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: %+v, want %+v", name, got, tt.want)
		}
	}
}

func TestFingerprintsComeToEveryElement(t *testing.T) {
	memory := make([]byte, 100_000)
	for _, at := range []int{100, 12_345, 50_000, 99_900} {
		changed := slices.Clone(memory)
		changed[at] = 1

		step := uint64(0)
		for ; step < 1000 && fingerprint(memory, step) == fingerprint(changed, step); step++ {
		}
		if step == 1000 {
			t.Errorf("no step sees a change of byte %d", at)
		}
	}
}

// decaying shrinks the weights before Step.
func decaying(p *process) G.Nodes {
	m := p.mlp(p.vm)
	s := p.solver(adam())
	for range p.epochs(2) {
		for b := range p.batches() {
			m.pass(b)
			for _, w := range m.weights {
				for i := range valuesIn(G.Nodes{w}) {
					w.Value().Data().([]float64)[i] *= 0.99
				}
			}
			stepOn(s, m.weights...)
		}
	}
	return m.weights
}

// A peer with three batches in a local step trains the model of one that has them as one.
func TestLocalStepsCountWritesOnce(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		results := map[int][]float64{}
		for _, batches := range []int{1, 3} {
			run := newRingRun(t, divided(12, decaying), perStep(batches))
			run.Configure = func(_ int, c *elastic.Config) { c.Local = 2 }
			result := run.all(1)[0]
			results[batches] = result.weights
			run.expect(results[1], result)
		}
	})
}

// Only the last step of the call has such a write, so no ballot shows it.
func TestDifferentWritesAfterTheLastStepAreRefused(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		program := withBody(func(m *mlp, s G.Solver, _, b int) {
			m.pass(b)
			stepOn(s, m.weights...)
			if b == programSamples/programRows-1 {
				m.weights[1].Value().Data().([]float64)[0] = 0
			}
		})
		for _, result := range newRingRun(t, program).all(2) {
			expectRefusal(t, `write different values to the weight "unnamed1"`, result)
		}
	})
}

func TestLoopWithoutWritesKeepsNoCopy(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, divided(12, convnetWithVM))
		run.onBody = func(_ int, r *Ring, _ func()) {
			for _, w := range r.state.watchlist {
				if w.isWritten || (w.isTrained && w.start.elements.Len() > 0) {
					t.Errorf("step %d: %s has a copy", r.group.Steps(), w.name)
				}
			}
		}
		run.expect(plainWeights(convnetWithVM, 12), run.all(3)...)
	})
}

// An input is no copy of a weight only because both begin with ones.
func TestInputThatBeginsLikeAWeight(t *testing.T) {
	program := func(p *process) G.Nodes {
		building.Lock()
		g := G.NewGraph()
		x := G.NewVector(g, G.Float64, G.WithName("x"), G.WithShape(2), G.WithInit(G.Ones()))
		w := G.NewVector(g, G.Float64, G.WithName("w"), G.WithShape(2), G.WithInit(G.Ones()))
		vm := machineFor(G.Must(G.Sum(G.Must(G.HadamardProd(x, w)))), p.vm, w)
		building.Unlock()

		s := p.solver(G.NewVanillaSolver())
		for b := range p.batches() {
			x.Value().Data().([]float64)[0] = 2 + (float64(b)+0.5)*float64(p.rows) // the mean of the batch's rows
			if err := vm.RunAll(); err != nil {
				t.Error(err)
			}
			stepOn(s, w)
			vm.Reset()
		}
		return G.Nodes{w}
	}

	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, divided(12, program))
		run.expect(plainWeights(program, 12), run.all(3)...)
	})
}

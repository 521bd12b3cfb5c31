package batches

import (
	"bytes"
	"errors"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

func TestResumeFromAnotherPeersCheckpoint(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		program := withEpochs(twoSolvers)
		dir := stopIn(t, newRingRun(t, program), 6)

		run := newRingRun(t, program)
		run.Configure = func(peer int, c *elastic.Config) {
			if peer == 1 {
				c.Checkpoint.Dir = dir
			}
		}
		run.onBody = func(_ int, r *Ring, _ func()) {
			if steps := r.group.Steps(); steps < 6 {
				t.Errorf("the resumed run repeats step %d", steps)
			}
		}
		run.expect(plainWeights(program), run.all(2)...)
		run.expectWarning("")
	})
}

func TestAnotherProgramsCheckpointIsRefused(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	peertest.Simulate(t, func(t *testing.T) {
		trains := func(epochs int, names ...string) ringProgram {
			return func(p *process) G.Nodes {
				m := p.mlp(p.adding, names...)
				s := p.solver(adam())
				for range epochs {
					m.epoch(s, m.weights...)
				}
				return m.weights
			}
		}

		for want, second := range map[string]ringProgram{
			"at least as many epochs":                     trains(1, "in", "out"),
			`no graph of this program has the weight "in`: trains(3, "first", "out"),
			"has 8 batches here, but 4":                   withRows(6, trains(3, "in", "out")),
		} {
			expectRefusal(t, want, stopAndResume(t, newRingRun(t, trains(3, "in", "out")), newRingRun(t, second), 6)...)
		}
	})
}

// withAverage has a moving average in a second graph, whose machine it creates before or after the one that trains.
func withAverage(isFirst, hasMachine bool) ringProgram {
	return withEpochs(func(p *process) G.Nodes {
		g := G.NewGraph()
		average := G.NewMatrix(g, G.Float64, G.WithShape(5, 3), G.WithName("average"), G.WithInit(G.Zeroes()))
		var vm G.VM
		createMachine := func() {
			building.Lock()
			defer building.Unlock()
			layerOf(p.input(g, "x", 5), average)
			if hasMachine {
				vm = G.NewTapeMachine(g, p.replacing())
			}
		}

		if isFirst {
			createMachine()
		}
		m := p.mlp(p.adding, "in", "out")
		if !isFirst {
			createMachine()
		}

		s := p.solver(adam())
		for range p.epochs(programEpochs) {
			for b := range p.batches() {
				m.pass(b)
				stepOn(s, m.weights...)
				sums := average.Value().Data().([]float64)
				for i, w := range valuesIn(m.weights[:1]) {
					sums[i] += (w - sums[i]) / 4
				}
			}
		}

		if vm != nil {
			must(vm.Close())
		}
		return append(m.weights, average)
	})
}

func TestVariablesAreKnownByNameAndShape(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		program := withAverage(true, true)
		second := newRingRun(t, withAverage(false, true))
		second.expect(plainWeights(program), stopAndResume(t, newRingRun(t, program), second, 6)...)

		results := stopAndResume(t, newRingRun(t, program), newRingRun(t, withAverage(true, false)), 6)
		expectRefusal(t, `no graph of this program has the variable "average"`, results...)
	})
}

func TestCheckpointsNeedTheSolver(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, func(p *process) G.Nodes {
			m := p.mlp(p.adding)
			m.epoch(adam(), m.weights...)
			return m.weights
		})
		expectRefusal(t, "pass it through Ring.Solver", run.also(checkpointsIn(t.TempDir())).all(1)...)

		// This run stops before the end of its first call.
		resumed := newRingRun(t, run.program)
		resumed.onBody = func(int, *Ring, func()) { t.Error("the resumed run trains with a new solver") }
		expectRefusal(t, "pass it through Ring.Solver", stopAndResume(t, newRingRun(t, run.program), resumed, 1)...)
	})
}

func FuzzRingState(f *testing.F) {
	var saved bytes.Buffer
	example := savedState{
		ringPosition: ringPosition{Call: 1, Batches: 5, Next: 2},
		variables:    []savedVariable{{label: "w", elements: pieces{{1, 2, 3, 4}}, HasGradient: true, gradient: pieces{{5, 6, 7, 8}}}},
		solvers:      []savedSolver{{encoded: pieces{{9}}}},
		kept:         []savedKept{{keptID: keptID{Name: "best"}, encoded: []byte{1, 2}}},
	}
	must(example.encode(&saved))
	f.Add(saved.Bytes())
	f.Add(saved.Bytes()[:20])
	f.Add([]byte(ringMagic + "\x01\x00"))

	f.Fuzz(func(t *testing.T, input []byte) {
		var state ringState
		if err := state.Load(bytes.NewReader(input)); err != nil {
			if !errors.Is(err, graph.ErrState) || state.pending != nil {
				t.Fatalf("error %v, pending state %v", err, state.pending)
			}
			return
		}

		// A peer passes on a state that it has not installed yet, and all must then have the same bytes.
		var first, second bytes.Buffer
		must(state.Save(&first))
		if err := state.Load(bytes.NewReader(first.Bytes())); err != nil {
			t.Fatalf("a loaded state is saved as one that cannot be loaded: %v", err)
		}
		if must(state.Save(&second)); !bytes.Equal(first.Bytes(), second.Bytes()) {
			t.Fatal("a loaded state is saved differently")
		}
	})
}

// The last break of the first run is followed by its end, but does not cause that.
func TestMoreEpochsAfterABreakInEach(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		trains := func(epochs int) ringProgram {
			return func(p *process) G.Nodes {
				m := p.mlp(p.adding)
				s := p.solver(adam())
				for range epochs {
					for b := range m.batches() {
						m.pass(b)
						stepOn(s, m.weights...)
						if b == 2 {
							break
						}
					}
				}
				return m.weights
			}
		}

		dir := t.TempDir()
		for _, epochs := range []int{2, 4} {
			run := newRingRun(t, trains(epochs))
			run.Configure = func(_ int, c *elastic.Config) { c.Checkpoint.Dir = dir }
			run.expect(plainWeights(trains(epochs)), run.all(2)...)
		}
	})
}

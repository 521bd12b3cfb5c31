package batches

import (
	"math"
	"slices"
	"sync"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A habit is what a program does at the start of each epoch. It may change the data, and returns the solver.
type habit func(m *mlp) func(epoch int) G.Solver

func (m *mlp) reorder(order []int) {
	xs, ys := dataOf(5).Float64s(), dataOf(2).Float64s()
	for to, from := range order {
		copy(m.xs.Float64s()[5*to:], xs[5*from:][:5])
		copy(m.ys.Float64s()[2*to:], ys[2*from:][:2])
	}
}

func shufflesInPlace(keeps bool) habit {
	return func(m *mlp) func(int) G.Solver {
		s := m.solver(adam())
		order := m.ring.Rand().Perm(programSamples)
		if keeps {
			m.ring.Keep("order", order)
		}
		return func(int) G.Solver {
			m.ring.Rand().Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
			m.reorder(order)
			return s
		}
	}
}

func decaysItsRate(keeps bool) habit {
	return func(m *mlp) func(int) G.Solver {
		own, rate := adam(), 0.05
		s := m.solver(own)
		if keeps {
			m.ring.Keep("rate", &rate)
		}
		return func(int) G.Solver {
			rate /= 2
			G.WithLearnRate(rate)(own)
			return s
		}
	}
}

// With these habits, Epochs leaves out all finished epochs.
var simpleHabits = map[string]habit{
	"a kept order": shufflesInPlace(true),
	"a kept rate":  decaysItsRate(true),
	"a new order": func(m *mlp) func(int) G.Solver {
		s := m.solver(adam())
		return func(int) G.Solver {
			m.reorder(m.ring.Rand().Perm(programSamples))
			return s
		}
	},
	"a new solver": func(m *mlp) func(int) G.Solver {
		return func(epoch int) G.Solver { return m.solver(G.NewAdamSolver(G.WithLearnRate(0.1 / float64(1+epoch)))) }
	},
	"a setting in a new tensor": func(m *mlp) func(int) G.Solver {
		building.Lock()
		defer building.Unlock()
		g := G.NewGraph()
		m.x, m.y = m.input(g, "x", 5), m.input(g, "y", 2)
		m.weights = G.Nodes{m.weight(g, "w", 5, 2)}
		mix := G.NewMatrix(g, G.Float64, G.WithShape(2, 2), G.WithName("mix"))
		m.vm = machineFor(errorOf(layerOf(layerOf(m.x, m.weights[0]), mix), m.y), m.ring.VM, m.weights...)

		s := m.solver(adam())
		return func(epoch int) G.Solver {
			must(G.Let(mix, tensor.New(tensor.WithShape(2, 2), tensor.WithBacking([]float64{1, float64(epoch), 0, 1}))))
			return s
		}
	},
}

// With these, a process must replay some earlier epochs.
var changingHabits = map[string]habit{
	"solvers in turns": func(m *mlp) func(int) G.Solver {
		solvers := []G.Solver{m.solver(adam()), m.solver(adam())}
		return func(epoch int) G.Solver { return solvers[epoch%2] }
	},
	"another solver from the second epoch on": func(m *mlp) func(int) G.Solver {
		s := m.solver(adam())
		return func(epoch int) G.Solver {
			if epoch == 1 {
				s = m.solver(G.NewMomentum(G.WithLearnRate(0.1)))
			}
			return s
		}
	},
}

const habitEpochs = 6

// program calls watch with the weights from before and after the training of each epoch.
func (h habit) program(watch func(epoch int, before, after []float64)) ringProgram {
	return withEpochs(func(p *process) G.Nodes {
		m := p.mlp(p.ring.VM)
		prepare := h(m)
		for epoch := range p.epochs(habitEpochs) {
			s := prepare(epoch)
			before := valuesIn(m.weights)
			m.epoch(s, m.weights...)
			p.ring.Rand().Int() // the next shuffle depends on this
			if watch != nil && p.ring.err == nil {
				watch(epoch, before, valuesIn(m.weights))
			}
		}
		return m.weights
	})
}

func TestEpochsShowsNoWeightsOfAnotherTime(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, h := range simpleHabits {
		t.Run(name, func(t *testing.T) {
			var plain [][]float64
			want := aloneWeights(t, h.program(func(_ int, _, after []float64) { plain = append(plain, after) }))

			within := func(limit float64) func(a, b float64) bool {
				return func(a, b float64) bool { return math.Abs(a-b) < limit }
			}
			testThroughFaults(t, h.program(func(epoch int, before, after []float64) {
				if !slices.EqualFunc(after, plain[epoch], within(1e-9)) {
					t.Errorf("after epoch %d the weights are not those of the plain program", epoch)
				}
				if epoch > 0 && !slices.EqualFunc(before, after, within(0.3)) {
					t.Errorf("epoch %d begins with untrained weights", epoch)
				}
			}), want)
		})
	}
}

func TestEpochsPassesThroughThoseThatShowSolvers(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, h := range changingHabits {
		t.Run(name, func(t *testing.T) {
			want := aloneWeights(t, h.program(nil))
			testThroughFaults(t, h.program(nil), want)

			var passed sync.Map
			second := newRingRun(t, h.program(func(epoch int, _, _ []float64) { passed.Store(epoch, true) }))
			second.expect(want, stopAndResume(t, newRingRun(t, h.program(nil)), second, 18)...)
			second.expectWarning("only if Ring.Current is true")
			if _, ok := passed.Load(3); ok {
				t.Error("the resumed run has passed through epoch 3, which shows nothing new")
			}
		})
	}
}

func TestEpochsRepeatsShufflesInPlace(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	program := withEpochs(func(p *process) G.Nodes {
		m := p.mlp(p.replacing)
		prepare := shufflesInPlace(false)(m)
		best, patience := math.Inf(1), 2
		p.ring.Keep("best", &best)
		p.ring.Keep("patience", &patience)

		for epoch := range p.epochs(habitEpochs) {
			m.epoch(prepare(epoch), m.weights...)
			patience--
			if loss := m.evaluate(); loss < best {
				best, patience = loss, 2
			}
			if patience == 0 {
				break
			}
		}
		return m.weights
	})
	want := aloneWeights(t, program)
	testThroughFaults(t, program, want)

	second := newRingRun(t, program)
	second.expect(want, stopAndResume(t, newRingRun(t, program), second, 18)...)
	second.expectWarning("if the slice of Shuffle is kept")
}

func TestEpochsRefusesWhatIsNotKept(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	peertest.Simulate(t, func(t *testing.T) {
		shuffles := habit(func(m *mlp) func(int) G.Solver {
			s := m.solver(adam())
			order := m.ring.Rand().Perm(programSamples)
			return func(int) G.Solver {
				order = append(order[1:], order[0])
				m.reorder(order)
				return s
			}
		}).program(nil)
		expectRefusal(t, "give Ring.Keep", stopAndResume(t, newRingRun(t, shuffles), newRingRun(t, shuffles), 10)[0])

		decays := decaysItsRate(false).program(nil)
		expectRefusal(t, "has gone back to how the training began", stopAndResume(t, newRingRun(t, decays), newRingRun(t, decays), 10)...)
	})
}

func TestCheckpointsWithAndWithoutEpochs(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	peertest.Simulate(t, func(t *testing.T) {
		want := plainWeights(twoSolvers)
		with := withEpochs(twoSolvers)

		second := newRingRun(t, twoSolvers)
		second.expect(want, stopAndResume(t, newRingRun(t, with), second, 10)...)
		second.expectWarning("count the epochs with Ring.Epochs")

		second = newRingRun(t, with)
		second.expect(want, stopAndResume(t, newRingRun(t, twoSolvers), second, 10)...)
	})
}

func TestAProgramThatAsksCurrentIsNotWarned(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		second := newRingRun(t, foldsStopEarly)
		second.expect(plainWeights(foldsStopEarly), stopAndResume(t, newRingRun(t, foldsStopEarly), second, 10)...)
		second.expectWarning("")
	})
}

// A process that begins after the last step of an epoch must decide as the others do.
func TestMetricAfterResumingAtTheEndOfAnEpoch(t *testing.T) {
	var losses []float64
	program := withEpochs(func(p *process) G.Nodes {
		m := p.mlp(p.adding)
		s := adam()
		p.ring.AddSolver(s, averageLoss(&m.cost))
		for range p.epochs(2) {
			m.epoch(s, m.weights...)
			losses = append(losses, p.ring.Metric("loss"))
		}
		return nil
	})

	dir := t.TempDir()
	for range 2 {
		run := newRingRun(t, program)
		run.Configure = func(_ int, c *elastic.Config) { c.Checkpoint.Dir = dir }
		run.expect(nil, run.all(1)...)
	}
	if len(losses) != 3 || losses[2] != losses[1] {
		t.Errorf("losses %v, want those of two epochs, and the second again", losses)
	}
}

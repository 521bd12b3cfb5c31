package batches

import (
	"errors"
	"math"
	"math/rand"
	"slices"
	"sync"
	"testing"
	"time"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// newLocalRun returns a run with the options -local and -outer.
func newLocalRun(t *testing.T, program ringProgram, steps int, outer string, options ...option) *ringRun {
	run := newRingRun(t, program, options...)
	run.tolerance = 1e-5 // the differences of the weights travel as float32
	return run.also(func(c *elastic.Config) {
		c.Local = steps
		c.Outer = outer
		c.Shares = "even"
	})
}

// linear has gradients that do not depend on the weights. So averaged local steps give the plain program's model, unless a
// batch is lost, is repeated or has the wrong learning rate. With hasEqualRows, that holds even if a peer's rows are lost.
func linear(hasEqualRows bool) ringProgram {
	return withEpochs(func(p *process) G.Nodes {
		building.Lock()
		g := G.NewGraph()
		x, w := p.input(g, "x", 5), p.weight(g, "w", 5, 2)
		vm := machineFor(G.Must(G.Mean(G.Must(G.Mul(x, w)))), p.adding, w)
		building.Unlock()

		m := &mlp{process: p, x: x, y: x, xs: dataOf(5), vm: vm}
		m.ys = m.xs
		for row := 0; hasEqualRows && row < programSamples; row++ {
			copy(m.xs.Float64s()[5*row:][:5], m.xs.Float64s()[5*(row-row%p.rows):])
		}

		s := p.solver(ours.NewSGD(ours.WithLearnRate(1), ours.WithSchedule(func(step int) float64 { return 1 / float64(1+step) })))
		for range p.epochs(6) {
			m.epoch(s, w)
		}
		return G.Nodes{w}
	})
}

func forEpochs(epochs int, newSolver func() G.Solver) ringProgram {
	return withRows(8, func(p *process) G.Nodes {
		m := p.mlp(p.adding)
		s := p.solver(newSolver())
		for range p.ring.Epochs(epochs) {
			m.epoch(s, m.weights...)
		}
		return m.weights
	})
}

func plainSGD() G.Solver { return G.NewVanillaSolver(G.WithLearnRate(0.3)) }

// The oracle is DiLoCo, written out for two peers, two epochs and rounds of three steps.
func TestRoundsAreDiLoCo(t *testing.T) {
	p := &process{rows: 4, initial: rand.New(rand.NewSource(0))}
	m := p.mlp(p.adding)
	global := valuesIn(m.weights)
	velocity := make([]float64, len(global))
	for _, first := range []int{0, 6, 0, 6} {
		mean := make([]float64, len(global))
		for peer := range 2 {
			rest := global
			for _, w := range m.weights {
				rest = rest[copy(w.Value().Data().([]float64), rest):]
			}
			for step := range 3 {
				m.pass(first + 2*step + peer)
				stepOn(plainSGD(), m.weights...)
			}
			for i, w := range valuesIn(m.weights) {
				mean[i] += (global[i] - w) / 2
			}
		}

		for i := range global {
			velocity[i] = 0.9*velocity[i] + mean[i]
			global[i] -= 0.7 * (mean[i] + 0.9*velocity[i])
		}
	}

	run := newLocalRun(t, forEpochs(2, plainSGD), 3, "nesterov")
	run.expect(global, run.all(2)...)
}

// On one peer, averaged rounds change nothing. Three peers end with one model, although one of them is replaced.
func TestRoundsWithEveryProgram(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	test := func(name string, program ringProgram) {
		t.Run(name, func(t *testing.T) {
			peertest.Simulate(t, func(t *testing.T) {
				run := newLocalRun(t, program, 3, "average")
				run.expect(plainWeights(program), run.all(1)...)

				for _, round := range []uint64{2, 5} {
					run = newLocalRun(t, program, 2, "auto")
					run.tolerance = 0
					results := run.replacePeer(round)
					run.expect(results[0].weights, results...)
				}
			})
		})
	}

	test("batch norm", normalized)
	test("decay before the pass", withRows(6, withBody(func(m *mlp, s G.Solver, _, b int) {
		m.weights[0].Value().Data().([]float64)[0] *= 0.9
		m.pass(b)
		stepOn(s, m.weights...)
	})))
	for name, program := range ringPrograms {
		if name != "adversarial" {
			test(name, program)
			test(name+" with Epochs", withEpochs(program))
		}
	}
}

func TestRoundsUseEachBatchOnce(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	program := withRows(6, linear(true))
	want := plainWeights(program)
	seeds.Each(t, 8, func(t *testing.T, seed uint64) {
		peertest.Simulate(t, func(t *testing.T) {
			random := rand.New(rand.NewSource(int64(seed)))
			faultRound, joinRound := uint64(random.Intn(6)), uint64(random.Intn(4))
			delay := time.Duration(random.Intn(100_000)) * time.Microsecond

			var results [4]ringResult
			var newcomer sync.WaitGroup
			var strike, join sync.Once
			run := newLocalRun(t, program, 2+random.Intn(6), "average")
			run.onBody = func(peer int, r *Ring, fault func()) {
				if seed%2 == 0 {
					fault = r.group.Drain
				}
				if peer == 1 && r.group.Steps() >= faultRound {
					strike.Do(func() { time.AfterFunc(delay, fault) })
				}
				if r.group.Steps() >= joinRound {
					join.Do(func() { newcomer.Go(func() { results[3] = run.peer(3, 1) }) })
				}
				time.Sleep(time.Duration(1+peer) * 10 * time.Millisecond) // so that the peers learn of a change in different steps
			}
			copy(results[:], run.all(3))
			newcomer.Wait()

			run.expect(want, results[0], results[2])
			if results[3].steps > 0 { // or it came too late
				run.expect(want, results[3])
			}
		})
	})
}

// Equal shares do not divide the 12 rows evenly.
func TestRoundsWeighPeersByTheirRows(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newLocalRun(t, linear(false), 3, "average")
		run.expect(plainWeights(linear(false)), run.all(5)...)
	})
}

// The peers get Ctrl-C in their second, third and fourth step. The checkpoint suits other peers and other options.
func TestRoundEndsEarlyAndResumes(t *testing.T) {
	program := withRows(6, linear(false))
	for _, steps := range []int{1, 5, elastic.AutoLocal} {
		dir := t.TempDir()
		withCheckpoint := func(c *elastic.Config) { c.Checkpoint.Dir = dir }

		var bodies [3]int
		var drained sync.WaitGroup
		drained.Add(3)
		first := newLocalRun(t, program, 8, "average").also(withCheckpoint)
		first.onBody = func(peer int, r *Ring, _ func()) {
			bodies[peer]++
			if bodies[peer] == peer+2 {
				drained.Done()
				drained.Wait()
				r.group.Drain()
			}
		}
		for peer, result := range first.all(3) {
			if !errors.Is(result.err, elastic.ErrDrained) || bodies[peer] != 4 {
				t.Fatalf("peer %d has stopped after %d steps with %v, want 4 steps", peer, bodies[peer], result.err)
			}
		}

		second := newLocalRun(t, program, steps, "average").also(withCheckpoint)
		second.expect(plainWeights(program), second.all(2)...)
	}
}

func TestRoundsResumeWithTheOuterMomentum(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		train := func(epochs int, dir string) (*ringRun, []ringResult) {
			run := newLocalRun(t, forEpochs(epochs, plainSGD), 4, "nesterov").also(func(c *elastic.Config) { c.Checkpoint.Dir = dir })
			run.tolerance = 0
			return run, run.all(2)
		}

		_, undisturbed := train(2, "")
		train(1, dir)
		run, resumed := train(2, dir)
		run.expect(undisturbed[0].weights, resumed...)
	})
}

func TestRoundsWithOptions(t *testing.T) {
	for _, codec := range []string{"int8", "int4", "topk:0.5", "auto"} {
		run := newLocalRun(t, linear(false), 3, "average")
		run.Codec = codec
		results := run.all(2)
		run.expect(results[0].weights, results...)
		run.tolerance = 0.02
		run.expect(plainWeights(linear(false)), results...)
	}

	// The last round of each call has no pass.
	run := newLocalRun(t, skipsAndBreaks, 3, "auto").also(func(c *elastic.Config) { c.Robust = "median" })
	results := run.all(3)
	run.expect(results[0].weights, results...)
}

func TestTotalsWithLocalSteps(t *testing.T) {
	run := newLocalRun(t, addsUp, 2, "auto")
	results := run.all(3)
	run.expect([]float64{results[0].weights[0], 4 * 36, 4 * 12}, results...)
}

func TestBodyDuringARound(t *testing.T) {
	run := newLocalRun(t, withRows(8, func(p *process) G.Nodes {
		m := p.mlp(p.adding)
		s := adam()
		p.ring.AddSolver(s, averageLoss(&m.cost))
		m.epoch(s, m.weights...)
		agreed, loss := valuesIn(m.weights), p.ring.Metric("loss")

		for b := range p.batches() {
			m.pass(b)
			stepOn(s, m.weights...)
			if b != 2 {
				continue
			}

			own := valuesIn(m.weights)
			p.ring.Save(func() error {
				if saved := valuesIn(m.weights); !slices.Equal(saved, agreed) {
					t.Errorf("Save sees %v, want %v", saved, agreed)
				}
				return nil
			})
			if slices.Equal(own, agreed) || !slices.Equal(valuesIn(m.weights), own) {
				t.Errorf("the body has %v before Save, and %v after it", own, valuesIn(m.weights))
			}
			if now := p.ring.Metric("loss"); now != loss || math.IsNaN(loss) {
				t.Errorf("the loss has changed from %v to %v within a round", loss, now)
			}
			break
		}
		return m.weights
	}), 4, "auto")

	results := run.all(2)
	run.expect(results[0].weights, results...)
	if results[0].steps != 3 {
		t.Errorf("%d rounds, want the break to end the call with the third", results[0].steps)
	}
}

// withInputGradient does not name its weights, and its input is a view of the data from the start.
func withInputGradient(p *process) G.Nodes {
	building.Lock()
	g := G.NewGraph()
	m := &mlp{process: p, x: p.input(g, "x", 5), y: p.input(g, "y", 2), xs: dataOf(5), ys: dataOf(2)}
	w := p.weight(g, "w", 5, 2)
	p.let(m.x, m.xs, 0)
	m.vm = machineFor(errorOf(layerOf(m.x, w), m.y), p.replacing, m.x, w)
	building.Unlock()

	m.epoch(p.solver(adam()), w)
	return G.Nodes{w}
}

func TestRoundsRefuse(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		expectRefusal(t, "-local needs the same weights", newLocalRun(t, adversarial, 4, "auto").all(1)...)
		expectRefusal(t, "for batch 0 in call 2", newLocalRun(t, reshuffles, 4, "auto").all(2)...)
		expectRefusal(t, `whether "x" (12, 5) of float64 is a weight or an input`, newLocalRun(t, withInputGradient, 4, "auto").all(2)...)
	})
}

package batches

import (
	"errors"
	"fmt"
	"math"
	"math/rand"
	"slices"
	"strings"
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
	run.Configure = func(_ int, c *elastic.Config) {
		c.Local = steps
		c.Outer = outer
	}
	return run
}

func (run *ringRun) also(configure func(*elastic.Config)) *ringRun {
	before := run.Configure
	run.Configure = func(peer int, c *elastic.Config) {
		before(peer, c)
		configure(c)
	}
	return run
}

// linear has gradients that do not depend on the weights. So averaged local steps give the plain program's model, however
// the batches are divided, unless one is lost, is repeated or has the wrong learning rate. An epoch has 8 steps of 6 rows.
func linear(p *process) G.Nodes {
	if p.ring != nil {
		p.rows = p.ring.BatchSize(linearRows)
		p.usesEpochs = true
	}

	building.Lock()
	g := G.NewGraph()
	x, w := p.input(g, "x", 5), p.weight(g, "w", 5, 2)
	vm := machineFor(G.Must(G.Mean(G.Must(G.Mul(x, w)))), G.BindDualValues, w)
	building.Unlock()

	m := &mlp{process: p, x: x, y: x, xs: dataOf(5), ys: dataOf(5), vm: vm}
	s := p.solver(ours.NewSGD(ours.WithLearnRate(1), ours.WithSchedule(func(step int) float64 { return 1 / float64(1+step) })))
	for range p.epochs(6) {
		m.epoch(s, w)
	}
	return G.Nodes{w}
}

const linearRows = 6

func forEpochs(epochs int, newSolver func() G.Solver) ringProgram {
	return func(p *process) G.Nodes {
		m := p.mlp(G.BindDualValues)
		s := p.solver(newSolver())
		for range p.ring.Epochs(epochs) {
			m.epoch(s, m.weights...)
		}
		return m.weights
	}
}

func withEpochs(program ringProgram) ringProgram {
	return func(p *process) G.Nodes {
		p.usesEpochs = true
		return program(p)
	}
}

func plainSGD() G.Solver { return G.NewVanillaSolver(G.WithLearnRate(0.3)) }

// The oracle is DiLoCo, written out for two peers, two epochs and rounds of three steps.
func TestRingRoundsAreDiLoCo(t *testing.T) {
	p := &process{rows: programRows, initial: rand.New(rand.NewSource(0))}
	m := p.mlp(G.BindDualValues)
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
func TestRingRoundsWithEveryProgram(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	test := func(t *testing.T, world world, program ringProgram) {
		run := newLocalRun(t, program, 3, "average", perStep(3))
		run.expect(aloneWeights(t, program, perStep(3)), run.all(1)...)

		world(t, func(t *testing.T) {
			run := newLocalRun(t, program, 2, "auto").also(func(c *elastic.Config) {
				c.MinSize = 3
				c.MinWait = time.Minute
			})
			run.tolerance = 0
			run.onBody = crashIn(5)
			results := make([]ringResult, 3)
			peertest.Together(3, func(i int) {
				results[i] = run.peer(i, 3)
				if i == 1 {
					results[i] = run.peer(3, 1)
				}
			})
			run.expect(results[0].weights, results...)
		})
	}
	t.Run("batch norm", func(t *testing.T) { test(t, realTime, noisyWithBatchNorm) })
	for name, program := range ringPrograms {
		if name != "adversarial" && name != "two solvers" {
			t.Run(name+" with Epochs", func(t *testing.T) { test(t, peertest.Simulate, withEpochs(program)) })
			t.Run(name, func(t *testing.T) { test(t, peertest.Simulate, program) })
		}
	}
}

func TestRingRoundsUseEachBatchOnce(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	want := plainWeights(linear, linearRows)
	seeds.Each(t, 8, func(t *testing.T, seed uint64) {
		peertest.Simulate(t, func(t *testing.T) {
			random := rand.New(rand.NewSource(int64(seed)))
			faultRound, joinRound := uint64(random.Intn(6)), uint64(random.Intn(4))
			delay := time.Duration(random.Intn(100_000)) * time.Microsecond

			var results [4]ringResult
			var newcomer sync.WaitGroup
			var strike, join sync.Once
			run := newLocalRun(t, linear, 2+random.Intn(6), "average")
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

// The peers get Ctrl-C in their first, second and third step. The checkpoint suits other peers and other options.
func TestRingRoundEndsEarlyAndResumes(t *testing.T) {
	for _, steps := range []int{1, 5, elastic.AutoLocal} {
		dir := t.TempDir()
		withCheckpoint := func(c *elastic.Config) { c.Checkpoint.Dir = dir }

		var bodies [3]int
		var drained sync.WaitGroup
		drained.Add(3)
		first := newLocalRun(t, linear, 8, "average").also(withCheckpoint)
		first.onBody = func(peer int, r *Ring, _ func()) {
			bodies[peer]++
			if bodies[peer] == peer+1 {
				drained.Done()
				drained.Wait()
				r.group.Drain()
			}
		}
		stopped := first.all(3)
		for peer, result := range stopped {
			if !errors.Is(result.err, elastic.ErrDrained) || bodies[peer] != 3 || !slices.Equal(result.weights, stopped[0].weights) {
				t.Fatalf("peer %d has stopped after %d steps with %+v, want 3 steps and the weights %v", peer, bodies[peer], result, stopped[0].weights)
			}
		}

		second := newLocalRun(t, linear, steps, "average").also(withCheckpoint)
		second.expect(plainWeights(linear, linearRows), second.all(2)...)
	}
}

// The peers of both runs share their solver's state after the first epoch and the last.
func TestRingRoundsResumeWithBothMomenta(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		train := func(epochs int, dir string) (*ringRun, []ringResult) {
			run := newLocalRun(t, forEpochs(epochs, adam), 4, "nesterov").also(func(c *elastic.Config) { c.Checkpoint.Dir = dir })
			run.tolerance = 0
			return run, run.all(2)
		}

		_, undisturbed := train(2, "")
		train(1, dir)
		run, resumed := train(2, dir)
		run.expect(undisturbed[0].weights, resumed...)
	})
}

func TestRingRoundsShareTheSolverOnlyWhereNeeded(t *testing.T) {
	var hashes [2][]uint64
	run := newLocalRun(t, func(p *process) G.Nodes {
		m := p.mlp(G.BindDualValues)
		own := adam()
		for epoch := range p.ring.Epochs(8) {
			G.WithLearnRate(0.01 / float64(1+epoch))(own)
			switch epoch {
			case 3:
				G.WithClip(1)(own)
			case 5:
				own = adam()
			}
			m.epoch(p.solver(own), m.weights...)

			rank := p.ring.Group().Rank()
			hashes[rank] = append(hashes[rank], p.ring.state.rounds.solverHash)
		}
		return m.weights
	}, 4, "average")

	results := run.all(2)
	run.expect(results[0].weights, results...)
	var shared []int
	for epoch := range min(len(hashes[0]), len(hashes[1])) {
		if hashes[0][epoch] == hashes[1][epoch] {
			shared = append(shared, epoch)
		}
	}
	if want := []int{0, 3, 5, 7}; !slices.Equal(shared, want) {
		t.Errorf("the solvers are equal after the epochs %v, want %v", shared, want)
	}
}

func TestRingRoundsWithOptions(t *testing.T) {
	for _, codec := range []string{"int8", "int4", "topk:0.5", "auto"} {
		run := newLocalRun(t, linear, 3, "average")
		run.Codec = codec
		results := run.all(2)
		run.expect(results[0].weights, results...)
		run.tolerance = 0.02
		run.expect(plainWeights(linear, linearRows), results...)
	}

	// The last round of each call has no batch.
	run := newLocalRun(t, skipsAndBreaks, 3, "auto").also(func(c *elastic.Config) { c.Robust = "median" })
	results := run.all(3)
	run.expect(results[0].weights, results...)
}

func TestRingBodyDuringARound(t *testing.T) {
	run := newLocalRun(t, func(p *process) G.Nodes {
		m := p.mlp(G.BindDualValues)
		s := p.ring.Solver(adam(), averageLoss(&m.cost))
		m.epoch(s, m.weights...)
		agreed, loss := valuesIn(m.weights), p.ring.Metric("loss")

		for b := range p.batches() {
			m.pass(b)
			stepOn(s, m.weights...)
			if b != 2 {
				continue
			}
			if !p.current() { // the other peer probes this batch when the call has ended
				break
			}

			own := valuesIn(m.weights)
			var saved []float64
			p.ring.Save(func() error {
				saved = valuesIn(m.weights)
				return nil
			})
			if !slices.Equal(saved, agreed) || slices.Equal(own, agreed) || !slices.Equal(valuesIn(m.weights), own) {
				t.Errorf("Save sees %v, want %v; the body has %v before it, and %v after it", saved, agreed, own, valuesIn(m.weights))
			}
			if now := p.ring.Metric("loss"); now != loss || math.IsNaN(loss) {
				t.Errorf("the loss has changed from %v to %v within a round", loss, now)
			}
			break
		}
		return m.weights
	}, 4, "auto")

	results := run.all(2)
	run.expect(results[0].weights, results...)
	if results[0].steps != 3 || run.logs.FilterMessageSnippet("here to batch 7").Len() != 1 {
		t.Errorf("%d rounds and the warnings %v, want the break to end the call with round 3", results[0].steps, run.logs.All())
	}
}

func TestRingRoundsRefuse(t *testing.T) {
	results := newLocalRun(t, adversarial, 4, "auto").all(1)
	if err := results[0].err; !strings.Contains(fmt.Sprint(err), "-local needs one Step") {
		t.Errorf("two Steps: error %v", err)
	}

	for _, result := range newLocalRun(t, reshuffles, 4, "auto").all(2) {
		if !strings.Contains(fmt.Sprint(result.err), "first batch in call 2") {
			t.Errorf("different inputs: error %v", result.err)
		}
	}
}

package batches

import (
	"fmt"
	"math"
	"math/rand"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

func TestRingTrainsThePlainModel(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, program := range ringPrograms {
		want := plainWeights(program)
		t.Run(name, func(t *testing.T) { testThroughFaults(t, program, want) })
		t.Run(name+" with Epochs", func(t *testing.T) { testThroughFaults(t, withEpochs(program), want) })
	}
}

// TestRingSurvivesFaultsAtAnyMoment cuts off or drains a peer at a random time, also between the calls of Batches, while
// a newcomer arrives at another.
func TestRingSurvivesFaultsAtAnyMoment(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	programs := []ringProgram{foldsStopEarly, adversarial, layerByLayer, headFirst}
	seeds.Each(t, 16, func(t *testing.T, seed uint64) {
		peertest.Simulate(t, func(t *testing.T) {
			random := rand.New(rand.NewSource(int64(seed)))
			program := programs[seed%4]
			if seed%8 >= 4 {
				program = withEpochs(program)
			}
			faultStep, joinStep := uint64(1+random.Intn(12)), uint64(1+random.Intn(8))
			delay := time.Duration(random.Intn(40_000)) * time.Microsecond
			isDrain := random.Intn(3) == 0

			var results [4]ringResult
			var newcomer sync.WaitGroup
			var strike, join sync.Once
			run := newRingRun(t, program)
			run.onBody = func(peer int, r *Ring, fault func()) {
				if isDrain {
					fault = r.group.Drain
				}
				if peer == 1 && r.group.Steps() >= faultStep {
					strike.Do(func() { time.AfterFunc(delay, fault) })
				}
				if r.group.Steps() >= joinStep {
					join.Do(func() { newcomer.Go(func() { results[3] = run.peer(3, 1) }) })
				}
				time.Sleep(20 * time.Millisecond)
			}
			copy(results[:], run.all(3))
			newcomer.Wait()

			want := plainWeights(program)
			run.expect(want, results[0], results[2])
			if results[3].steps > 0 { // or it came too late
				run.expect(want, results[3])
			}
		})
	})
}

func TestRingAloneIsThePlainProgram(t *testing.T) {
	for name, program := range ringPrograms {
		t.Run(name, func(t *testing.T) {
			newRingRun(t, program).expect(plainWeights(program), ringResult{weights: aloneWeights(t, program)})
		})
	}

	r := aloneRing(t)
	defer r.Close()
	if got := slices.Collect(r.Batches(3, here())); !slices.Equal(got, []int{0, 1, 2}) || r.Group().Steps() != 3 || r.Group().Rank() != 0 {
		t.Errorf("batches %v, %d steps, rank %d", got, r.Group().Steps(), r.Group().Rank())
	}
}

func TestBodyRunsOnceForEachBatchThroughADeath(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, func(p *process) G.Nodes {
			var seen []float64
			withBody(func(m *mlp, s G.Solver, _, b int) {
				seen = append(seen, float64(b))
				m.pass(b)
				stepOn(s, m.weights...)
			})(p)
			return G.Nodes{constantOf(seen...)}
		})
		run.onBody = crashIn(2)

		results := run.all(3)
		run.expect([]float64{0, 1, 2, 3, 0, 1, 2, 3}, results[0], results[2])
	})
}

func TestBatchSizeAndPerStep(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, func(p *process) G.Nodes {
			p.rows = p.ring.BatchSize(programRows)
			return twoSolvers(p)
		}, perStep(4))
		run.expect(plainWeights(twoSolvers), run.all(2)...)

		expectRefusal(t, "call Step only after the last", newRingRun(t, twoSolvers, perStep(4)).all(1)...)
	})
}

func TestRingResults(t *testing.T) {
	var writes, lines atomic.Int32
	run := newRingRun(t, func(p *process) G.Nodes {
		m := p.mlp(p.replacing)
		s := G.NewVanillaSolver(G.WithLearnRate(0))
		p.ring.AddSolver(s, averageLoss(&m.cost))
		m.epoch(s, m.weights...)

		var mean, last float64
		for b := range 4 {
			m.pass(b)
			last = m.cost.Data().(float64)
			mean += last / 4
		}
		if sum, metric := m.evaluate(), p.ring.Metric("loss"); math.Abs(sum-mean)+math.Abs(metric-last) > 1e-12 {
			t.Errorf("Sum gives a loss of %v, and Metric %v; want %v and %v", sum, metric, mean, last)
		}

		p.ring.Save(func() error {
			writes.Add(1)
			return nil
		})
		p.ring.Once(func() { lines.Add(1) })
		return nil
	})

	run.expect(nil, run.all(3)...)
	if writes.Load() != 1 || lines.Load() != 1 {
		t.Errorf("%d peers have saved and %d have printed, want 1", writes.Load(), lines.Load())
	}
}

func TestSaveInTheBodyOutlivesItsWriter(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		var crashes sync.Map
		var attempts, writes atomic.Int32
		program := withBody(func(m *mlp, s G.Solver, epoch, b int) {
			m.pass(b)
			stepOn(s, m.weights...)
			if epoch != 0 || b != 2 {
				return
			}

			m.ring.Save(func() error {
				if crash, _ := crashes.Load(m.ring); attempts.Add(1) == 1 {
					crash.(func())()
					time.Sleep(time.Minute)
				} else {
					writes.Add(1)
				}
				return nil
			})
		})

		run := newRingRun(t, program)
		run.onBody = func(_ int, r *Ring, crash func()) { crashes.Store(r, crash) }
		results := slices.DeleteFunc(run.all(3), func(r ringResult) bool { return r.err != nil })
		if len(results) != 2 || writes.Load() != 1 {
			t.Errorf("%d peers have finished, and %d have saved; want 2 and 1", len(results), writes.Load())
		}
	})
}

func TestRingRefusesMisplacedCalls(t *testing.T) {
	loop := func(r *Ring) {
		for range r.Batches(2, here()) {
		}
	}

	for want, misuse := range map[string]func(r *Ring){
		"inside another loop over Batches": loop,
		"Epochs was called inside":         func(r *Ring) { _ = slices.Collect(r.Epochs(1)) },
		"Close was called inside":          func(r *Ring) { _ = r.Close() },
	} {
		r := aloneRing(t)
		for range r.Batches(1, here()) {
			misuse(r)
		}
		expectRefusal(t, want, ringResult{err: r.Close()})
	}

	r := aloneRing(t)
	r.Once(func() { loop(r) })
	expectRefusal(t, "inside Once, Save or Sum", ringResult{err: r.Close()})
}

func TestRingSeed(t *testing.T) {
	draw := func(seed int64) int64 { return aloneRing(t, withSeed(seed)).Rand().Int63() }
	if first, again, other := draw(1), draw(1), draw(2); first != again || first == other {
		t.Errorf("the seeds 1, 1 and 2 give %d, %d and %d", first, again, other)
	}
}

func TestRingWarnsOfTheGlobalSeed(t *testing.T) {
	if !graph.OwnsSeedSetting {
		t.Fatal("GODEBUG must not set " + graph.SeedSetting)
	}
	t.Setenv("GODEBUG", graph.SeedSetting+"=0")

	run := newRingRun(t, func(p *process) G.Nodes {
		//lint:ignore SA1019 programs do call it
		rand.Seed(1)
		return twoSolvers(p)
	})
	run.expect(plainWeights(twoSolvers), run.all(1)...)
	run.expectWarning("rand.Seed holds only until")
}

func TestRingPeerThatEndsEarlyFails(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		results := newRingRun(t, func(p *process) G.Nodes {
			m := p.mlp(p.adding)
			s := p.solver(adam())
			m.epoch(s, m.weights...)
			if p.ring.config.Membership.Found {
				m.epoch(s, m.weights...)
			}
			return nil
		}).all(2)

		if results[0].err != nil || results[0].steps != 8 || !strings.Contains(fmt.Sprint(results[1].err), "not the final ones") {
			t.Errorf("results %+v", results)
		}
	})
}

// endsAfter leaves the loop over the epochs from within the body, after so many steps.
func endsAfter(steps int) ringProgram {
	return func(p *process) G.Nodes {
		m := p.mlp(p.adding)
		s := p.solver(adam())

	training:
		for epoch := range p.epochs(programEpochs) {
			for b := range p.batches() {
				m.pass(b)
				stepOn(s, m.weights...)
				if 4*epoch+b+1 == steps {
					break training
				}
			}
		}
		return m.weights
	}
}

func TestResumeAfterABreakThatEndsTheTraining(t *testing.T) {
	for name, program := range map[string]ringProgram{"counted": endsAfter(6), "with Epochs": withEpochs(endsAfter(6))} {
		t.Run(name, func(t *testing.T) {
			peertest.Simulate(t, func(t *testing.T) {
				dir := t.TempDir()
				for range 2 {
					run := newRingRun(t, program).also(checkpointsIn(dir))
					run.expect(plainWeights(program), run.all(2)...)
				}
			})
		})
	}
}

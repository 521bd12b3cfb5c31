package batches

import (
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// divided returns a program that uses BatchSize and Epochs.
func divided(rows int, program ringProgram) ringProgram {
	return func(p *process) G.Nodes {
		p.rows = p.ring.BatchSize(rows)
		p.usesEpochs = true
		return program(p)
	}
}

// expectWarning checks that a warning has the text. With "" the bridge must not have warned at all.
func (run *ringRun) expectWarning(text string) {
	run.T.Helper()
	all := run.logs.FilterMessageSnippet("bridge:")
	if hasWarned := all.FilterMessageSnippet(text).Len() > 0; hasWarned != (text != "") {
		run.T.Errorf("warnings %v, want %q", all.All(), text)
	}
}

func expectRefusal(t *testing.T, text string, result ringResult) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(result.err), text) {
		t.Errorf("error %v, want it to say %q", result.err, text)
	}
}

func TestBatchesFor(t *testing.T) {
	for _, c := range []struct{ rows, peers, want int }{
		{120, 1, 1}, {120, 4, 4}, {100, 3, 5}, {128, 3, 8}, {97, 2, 1}, {4, 4, 2}, {1, 2, 1}, {25, 2, 5},
	} {
		if got := batchesFor(c.rows, c.peers); got != c.want {
			t.Errorf("%d rows on %d peers: %d batches, want %d", c.rows, c.peers, got, c.want)
		}
	}
}

func TestDeal(t *testing.T) {
	for want, shares := range map[string][]int{
		"[[8 11] [9] [10]]":   {1, 1, 1},
		"[[10] [8 9 11]]":     {1, 3},
		"[[] [8 10] [9 11]]":  {0, 5, 5},
		"[[8 9 10 11] [] []]": {100, 10, 0},
	} {
		if got := fmt.Sprint(deal(8, 4, shares)); got != want {
			t.Errorf("shares %v: %s, want %s", shares, got, want)
		}
	}
}

// A batch of 20 leaves 8 of the 48 rows over, and three peers do not divide it.
func TestBatchSizeTrainsThePlainModel(t *testing.T) {
	program := divided(20, unnamedWithSchedule)
	want := plainWeights(unnamedWithSchedule, 20)
	for peers := 1; peers <= 4; peers++ {
		run := newRingRun(t, program)
		run.expect(want, run.all(peers)...)
		run.expectWarning("")
	}

	if !slices.Equal(aloneWeights(t, program), want) {
		t.Error("without a launcher the weights differ from those of the plain program")
	}
	r := aloneRing(t, perStep(4))
	defer r.Close()
	if size := r.BatchSize(20); size != 20 {
		t.Errorf("without a launcher the size is %d, want 20", size)
	}
}

func TestBatchSizeWithoutTraining(t *testing.T) {
	run := newRingRun(t, divided(12, func(*process) G.Nodes { return nil }))
	run.expect(nil, run.all(2)...)
}

func TestBatchSizeWaitsForMinSize(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, divided(12, twoSolvers))
		run.Configure = func(_ int, c *elastic.Config) {
			c.MinSize = 2
			c.MinWait = time.Minute
		}
		results := make([]ringResult, 2)
		peertest.Together(2, func(i int) { results[i] = run.peer(i, 1) })
		run.expect(plainWeights(twoSolvers, 12), results...)
	})
}

func TestBatchSizeResumesFromAnotherPeersCheckpoint(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		program := divided(12, twoSolvers)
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
		run.expect(plainWeights(twoSolvers, 12), run.all(2)...)
		run.expectWarning("")
	})
}

func TestBatchSizeRefuses(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	peertest.Simulate(t, func(t *testing.T) {
		for want, second := range map[string]ringProgram{
			"BatchSize has 24 rows here, but 12": divided(24, twoSolvers),
			"must be a multiple of 3":            divided(12, divided(8, twoSolvers)),
			"in place of":                        divided(12, convnetWithVM),
		} {
			first := newRingRun(t, divided(12, twoSolvers))
			expectRefusal(t, want, stopAndResume(t, first, newRingRun(t, second), 6)[0])
		}
	})
}

func TestSolverWithBatchSize(t *testing.T) {
	withBatch := func(batch float64) ringProgram {
		return func(p *process) G.Nodes {
			m := p.mlp(G.BindDualValues)
			m.epoch(p.solver(G.NewVanillaSolver(G.WithLearnRate(1), G.WithBatchSize(batch))), m.weights...)
			return m.weights
		}
	}
	for batch, warning := range map[float64]string{12: "", 6: "keep WithBatchSize(12)"} {
		run := newRingRun(t, divided(12, withBatch(batch)))
		run.expect(plainWeights(withBatch(batch), 12), run.all(2)...)
		run.expectWarning(warning)
	}
}

func TestRingFollowsShares(t *testing.T) {
	run := newRingRun(t, divided(12, unnamedWithSchedule), perStep(4))
	run.Configure = func(_ int, c *elastic.Config) { c.Shares = "3,1" }
	var bodies [2]atomic.Int32
	run.onBody = func(_ int, r *Ring, _ func()) { bodies[r.group.Rank()].Add(1) }

	run.expect(plainWeights(unnamedWithSchedule, 12), run.all(2)...)
	if got := []int32{bodies[0].Load(), bodies[1].Load()}; !slices.Equal(got, []int32{48, 16}) {
		t.Errorf("the peers have computed %v batches, want 48 and 16", got)
	}
}

// The program trains until the shares have changed.
func TestRingGivesAFasterPeerMore(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, divided(12, func(p *process) G.Nodes {
			m := p.mlp(G.BindDualValues)
			s := p.solver(adam())
			isUneven := false
			for range p.epochs(500) {
				for b := range p.batches() {
					if step := p.ring.call.step; step != nil {
						isUneven = isUneven || len(step.batch.Parts[0]) > len(step.batch.Parts[1])
						time.Sleep(time.Duration(5+15*p.ring.group.Rank()) * time.Millisecond)
					}
					m.pass(b)
					stepOn(s, m.weights...)
				}
				if isUneven {
					return m.weights
				}
			}
			t.Error("the slow peer has kept its share")
			return m.weights
		}), perStep(6))
		results := run.all(2)
		run.expect(results[0].weights, results...)
	})
}

func TestIdlePeerNamesTheRemedy(t *testing.T) {
	run := newRingRun(t, divided(12, twoSolvers), perStep(2))
	run.expect(plainWeights(twoSolvers, 12), run.all(3)...)
	run.expectWarning("bridge.PerStep(3)")
}

func TestInputsThatDoNotFollowTheBatch(t *testing.T) {
	withBatches := func(n int, choose func(runs int) int) ringProgram {
		return func(p *process) G.Nodes {
			m := p.mlp(G.BindDualValues)
			s := p.solver(adam())
			runs := 0
			for range p.ring.Batches(n, here()) {
				m.pass(choose(runs))
				runs++
				stepOn(s, m.weights...)
			}
			return m.weights
		}
	}
	cursor := withBatches(12, func(runs int) int { return runs % 12 })

	for warning, program := range map[string]ringProgram{
		"keeps its own position":   cursor,
		"have the same inputs":     withBatches(12, func(int) int { return 0 }),
		"fewer batches than peers": withBatches(1, func(int) int { return 0 }),
	} {
		run := newRingRun(t, program)
		results := run.all(2)
		run.expect(results[0].weights, results...)
		run.expectWarning(warning)
	}
	expectRefusal(t, "keeps its own position", newRingRun(t, divided(8, cursor)).all(2)[1])
}

func TestRingWarnsOfTheGlobalSeed(t *testing.T) {
	if !graph.OwnsSeedSetting {
		t.Fatal("GODEBUG must not set " + graph.SeedSetting)
	}
	t.Setenv("GODEBUG", graph.SeedSetting+"=0")

	run := newRingRun(t, divided(12, func(p *process) G.Nodes {
		//lint:ignore SA1019 programs do call it
		rand.Seed(1)
		return twoSolvers(p)
	}))
	run.expect(plainWeights(twoSolvers, 12), run.all(1)...)
	run.expectWarning("rand.Seed holds only until")
}

// BenchmarkRoomToGrow reports how much faster a run with room for four peers gets when two join its first two. Each batch
// sleeps for 25 ms, so that the peers need no cores of their own. The limit is 2.
func BenchmarkRoomToGrow(b *testing.B) {
	stepTimes := map[int][]time.Duration{}
	for b.Loop() {
		run := newRingRun(b, divided(12, func(p *process) G.Nodes {
			m := p.mlp(p.ring.VM)
			s := p.solver(adam())
			for range p.epochs(50) {
				m.epoch(s, m.weights...)
			}
			return m.weights
		}), perStep(4))
		run.Configure = func(_ int, c *elastic.Config) { c.Shares = "auto" }

		grown := make(chan struct{})
		began, steps := time.Now(), uint64(0)
		run.onBody = func(peer int, r *Ring, _ func()) {
			if peer == 0 && r.group.Steps() > steps {
				stepTimes[r.group.Size()] = append(stepTimes[r.group.Size()], time.Since(began))
				began, steps = time.Now(), r.group.Steps()
				if steps == 60 {
					close(grown)
				}
			}
			time.Sleep(25 * time.Millisecond)
		}

		results := make([]ringResult, 4)
		peertest.Together(4, func(i int) {
			if i < 2 {
				results[i] = run.peer(i, 2)
			} else if peertest.Wait(run.Ctx, grown) == nil {
				results[i] = run.peer(i, 1)
			}
		})
		run.expect(results[0].weights, results...)
	}

	median := func(peers int) float64 {
		slices.Sort(stepTimes[peers])
		return stepTimes[peers][len(stepTimes[peers])/2].Seconds()
	}
	b.ReportMetric(median(2)/median(4), "x-as-fast")
}

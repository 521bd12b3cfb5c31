package batches

import (
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// reshuffles gives each peer another order from the second epoch on.
var reshuffles = withBody(func(m *mlp, s G.Solver, epoch, b int) {
	m.pass((b + epoch*m.ring.Group().Rank()) % 4)
	stepOn(s, m.weights...)
})

func TestPeersWithOtherInputsAreRefused(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		results := newRingRun(t, reshuffles).all(2)
		expectRefusal(t, `the input "x" (12, 5) is not the same on all peers, for batch 0 in call 2`, results...)

		var peers atomic.Int32
		results = newRingRun(t, func(p *process) G.Nodes {
			shift := int(peers.Add(1))
			return characterRNN(func(c int) int { return (c + shift) % 5 })(p)
		}).all(2)
		expectRefusal(t, "peers have diverged", results...) // a Lisp machine shows only its weights
	})
}

func TestRandomInputs(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newRingRun(t, reshuffles, randomInputs())
		results := run.replacePeer(5)
		run.expect(results[0].weights, results...)
	})
}

// The other peers must learn what they would without that peer.
func TestMinorityWithOtherInputsLeaves(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		shiftsFrom := func(first int) ringProgram {
			return withBody(func(m *mlp, s G.Solver, epoch, b int) {
				if 4*epoch+b >= first {
					b = (b + 1) % 4
				}
				m.pass(b)
				stepOn(s, m.weights...)
			})
		}
		const never = 1000
		want := plainWeights(shiftsFrom(never))

		for _, tt := range []struct{ peer, step int }{{0, 0}, {2, 0}, {0, 4}, {1, 6}} {
			run := newRingRun(t, shiftsFrom(never))
			unlike := *run
			unlike.program = shiftsFrom(tt.step)

			peertest.Together(3, func(i int) {
				if i == tt.peer {
					expectRefusal(t, "is not the same on all peers", unlike.peer(i, 3))
				} else {
					run.expect(want, run.peer(i, 3))
				}
			})
		}
	})
}

func TestPeersWithOtherPassesAreRefused(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		program := func(skipper string) ringProgram {
			return withBody(func(m *mlp, s G.Solver, _, b int) {
				if b != 2 || m.ring == nil || m.ring.config.Membership.ID != skipper {
					m.pass(b)
					stepOn(s, m.weights...)
				}
			})
		}

		run := newRingRun(t, program("p1"))
		results := run.all(3)
		run.expect(plainWeights(program("")), results[0], results[2])
		expectRefusal(t, "the same passes", results[1])
	})
}

// forgetful has the programs that follow a counter, which they give to Keep or not.
var forgetful = map[string]func(m *mlp, s G.Solver, b, counter int){
	"a cursor": func(m *mlp, s G.Solver, _, counter int) {
		m.xs.Float64s()[0] = float64(counter)
		m.pass(0)
		stepOn(s, m.weights...)
	},
	"a warm-up": func(m *mlp, s G.Solver, b, counter int) {
		G.WithLearnRate(0.002 * float64(1+counter))(s)
		m.pass(b)
		stepOn(s, m.weights...)
	},
}

func withCounter(body func(m *mlp, s G.Solver, b, counter int), keeps bool) ringProgram {
	return withEpochs(func(p *process) G.Nodes {
		m := p.mlp(p.adding)
		s := p.solver(adam())
		counter := 0
		if keeps {
			p.keep("counter", &counter)
		}

		for range p.epochs(programEpochs) {
			for b := range p.batches() {
				body(m, s, b, counter)
				counter++
			}
		}
		return m.weights
	})
}

func TestForgottenCounterIsRefused(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, body := range forgetful {
		program := withCounter(body, false)
		want := plainWeights(program)
		t.Run(name+" that is kept", func(t *testing.T) { testThroughFaults(t, withCounter(body, true), want) })

		t.Run(name+" on a newcomer", func(t *testing.T) {
			peertest.Simulate(t, func(t *testing.T) {
				run := newRingRun(t, program)
				results := run.admitNewcomer(6)
				run.expect(want, results[:2]...)
				expectRefusal(t, "give Ring.Keep", results[2])
			})
		})

		t.Run(name+" after a stop", func(t *testing.T) {
			peertest.Simulate(t, func(t *testing.T) {
				for _, step := range []uint64{5, 7, 10} {
					expectRefusal(t, "give Ring.Keep", stopAndResume(t, newRingRun(t, program), newRingRun(t, program), step)...)
				}
			})
		})

		t.Run(name+" after a crash", func(t *testing.T) {
			peertest.Simulate(t, func(t *testing.T) {
				dir, atCrash := t.TempDir(), t.TempDir()
				first := newRingRun(t, program).also(func(c *elastic.Config) { c.Checkpoint.Dir, c.Checkpoint.Every = dir, 3 })
				first.onBody = func(_ int, r *Ring, _ func()) {
					// Each step waits until the files are written. A slow disk would otherwise put off a checkpoint
					// until the step of the crash, which comes before its note.
					time.Sleep(time.Second)
					if r.group.Steps() == 8 {
						must(os.CopyFS(atCrash, os.DirFS(dir)))
					}
				}
				first.all(1)
				expectRefusal(t, "in this step of the earlier run", newRingRun(t, program).also(checkpointsIn(atCrash)).all(2)...)
			})
		})
	}
}

func TestSamplesComeToEveryElement(t *testing.T) {
	memory := make([]byte, 100_000)
	for _, at := range []int{0, 100, 12_345, 24_999, 50_000, 99_999} {
		changed := slices.Clone(memory)
		changed[at] = 1

		step := uint64(0)
		for step < 1000 && sampleOf(memory, weightWindows, step) == sampleOf(changed, weightWindows, step) {
			step++
		}
		if step == 1000 {
			t.Errorf("no step sees a change of byte %d", at)
		}
	}
}

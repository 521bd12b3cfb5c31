package bridge

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand"
	"path/filepath"
	"strings"
	"testing"
	"time"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

func TestJoinedLoopsLikeGorgonia(t *testing.T) {
	type wrapper = func(G.Solver) G.Solver
	for name, loop := range map[string]func(m *mlp, wrap wrapper, batch func(step int) int){
		"another order": func(m *mlp, wrap wrapper, batch func(int) int) {
			s := wrap(adam())
			for step := range 6 {
				m.pass(batch(step))
				stepOn(s, m.weights[1], m.weights[0])
			}
		},
		"a second solver for some weights": func(m *mlp, wrap wrapper, batch func(int) int) {
			s, weights := wrap(adam()), m.weights
			for step := range 6 {
				if step == 3 {
					s, weights = wrap(G.NewMomentum(G.WithLearnRate(0.1))), weights[1:]
				}
				m.pass(batch(step))
				stepOn(s, weights...)
			}
		},
		"twins": func(m *mlp, wrap wrapper, batch func(int) int) {
			twin := newMLP(0, m.x.Shape()[0])
			for i, w := range m.weights {
				must(G.Let(twin.weights[i], w.Value()))
			}
			s := wrap(adam())
			for step := range 6 {
				m, twin = twin, m
				m.pass(batch(step))
				stepOn(s, m.weights...)
			}
		},
	} {
		for _, withVM := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", VM ", withVM), func(t *testing.T) {
				plain := newMLP(0, 2*joinedRows)
				loop(plain, func(s G.Solver) G.Solver { return s }, func(step int) int { return step })

				run := newJoinedRun(t)
				run.expect(plain.values(), run.joinedPair(func(peer int, b *Bridge, m *mlp) error {
					if withVM {
						m.useVM(b)
					}
					loop(m, b.Solver, func(step int) int { return 2*step + peer })
					return checkStateTravels(t, b)
				})...)
			})
		}
	}
}

// checkStateTravels checks that a program which has wrapped only the first solver can take the state, and pass it on.
func checkStateTravels(t *testing.T, from *Bridge) error {
	var saved, again bytes.Buffer
	result := newJoinedRun(t).joinedPeer(0, 1, func(_ int, to *Bridge, _ *mlp) error {
		to.Solver(adam())
		return errors.Join(from.Save(&saved), to.Load(bytes.NewReader(saved.Bytes())), to.Save(&again))
	})
	if !bytes.Equal(saved.Bytes(), again.Bytes()) {
		t.Error("the state has changed on its way")
	}
	return result.err
}

func TestIgnoredMistakesFailTheRun(t *testing.T) {
	for want, body := range map[string]func(m *mlp, s G.Solver){
		"was it Reset": func(m *mlp, s G.Solver) {
			must(m.vm.RunAll())
			stepOn(s, m.weights...)
		},
		"is not attached": func(m *mlp, s G.Solver) {
			m.pass(0)
			stepOn(s, m.x)
		},
		"discarded by an earlier Step": func(m *mlp, s G.Solver) {
			m.pass(0)
			stepOn(s, m.weights[0])
			stepOn(s, m.weights[1])
		},
	} {
		for _, result := range newJoinedRun(t).joinedPair(func(_ int, b *Bridge, m *mlp) error {
			s := b.Solver(adam())
			m.pass(0)
			for range 4 {
				body(m, s)
			}
			return nil
		}) {
			if !strings.Contains(fmt.Sprint(result.err), want) {
				t.Errorf("error %v, want it to say %q", result.err, want)
			}
		}
	}
}

// TestStepWithoutPassFailsTheRun has a loop that calls Step twice without running its machine, and then trains on.
func TestStepWithoutPassFailsTheRun(t *testing.T) {
	for _, withVM := range []bool{false, true} {
		for _, forgets := range []bool{false, true} {
			result := newJoinedRun(t).joinedPeer(0, 1, func(_ int, b *Bridge, m *mlp) error {
				if withVM {
					m.useVM(b)
				}
				s := b.Solver(adam())
				for _, hasBatch := range []bool{true, true, false, false, true} {
					if hasBatch {
						m.pass(0)
					}
					if err := s.Step(G.NodesToValueGrads(m.weights)); err != nil && forgets {
						b.Forget()
					}
				}
				return nil
			})
			if (result.err == nil) != forgets || strings.Contains(fmt.Sprint(result.err), "was it Reset") == forgets {
				t.Errorf("VM %t, Forget %t: error %v", withVM, forgets, result.err)
			}
		}
	}
}

func TestZeroGradientsAndOwnErrorsAreNoMistake(t *testing.T) {
	result := newJoinedRun(t).joinedPeer(0, 1, func(_ int, b *Bridge, m *mlp) error {
		m.xs.Zero()
		s := b.Solver(adam())
		for range 4 {
			m.pass(0)
			stepOn(s, m.weights...)
		}

		b.Adjust(func() error { return errors.New("skip this batch") })
		for range 2 {
			m.pass(0)
			stepOn(s, m.weights...)
		}
		return nil
	})
	if result.err != nil || result.steps != 4 {
		t.Errorf("%d steps, error %v", result.steps, result.err)
	}
}

// overShards fills the inputs from the given rows of the data. With a target of padding other than 0, that has a gradient.
func overShards(t *testing.T, count, epochs int, padding float64, rowOf func(peer, sample int) int) joinedLoop {
	return func(peer int, b *Bridge, m *mlp) error {
		m.useVM(b)
		s := b.Solver(adam())
		xs, ys := m.xs.Float64s(), m.ys.Float64s()
		for shard, err := range b.Group().Shards(t.Context(), elastic.Samples{Count: count, Batch: 8, Shard: joinedRows, Epochs: epochs}) {
			if err != nil {
				return err
			}
			m.xs, m.ys = tensor.New(tensor.WithShape(4, 5), tensor.Of(tensor.Float64)), noiseOf(2, joinedSamples, 2)
			must(m.ys.Memset(padding))
			for row, sample := range shard.Samples {
				copy(m.xs.Float64s()[5*row:], xs[5*rowOf(peer, sample):][:5])
				copy(m.ys.Float64s()[2*row:], ys[2*sample:][:2])
			}
			m.pass(0)
			stepOn(s, m.weights...)
		}
		return nil
	}
}

func sameRow(_, sample int) int { return sample }

// TestRefusalsOfShards has loops that ignore the errors of Step. A fault that one peer finds must end the run on both.
func TestRefusalsOfShards(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		rarelyRandom := func(_, sample int) int {
			if rand.Intn(20) == 0 {
				return rand.Intn(48)
			}
			return sample
		}

		for _, tt := range []struct {
			name string
			loop joinedLoop
			want string
		}{
			{"harmless padding", overShards(t, 46, 3, 0, sameRow), ""},
			{"random inputs", overShards(t, 48, 3, 0, func(int, int) int { return rand.Intn(48) }), ""},
			{"rarely random inputs", overShards(t, 48, 6, 0, rarelyRandom), ""},
			{"padding whose gradient reaches no weight", overShards(t, 46, 3, 1, sameRow), ""},
			{"another order on each peer", overShards(t, 48, 6, 0, func(peer, sample int) int { return (sample + peer) % 48 }), "different values of the input"},
		} {
			run := newJoinedRun(t)
			results := run.joinedPair(tt.loop)
			if tt.want == "" {
				run.expect(results[0].weights, results...)
				continue
			}
			for peer, result := range results {
				if !strings.Contains(fmt.Sprint(result.err), tt.want) {
					t.Errorf("%s: peer %d ends with %v, want %q", tt.name, peer, result.err, tt.want)
				}
			}
		}
	})
}

// TestOwnBatchesNoticeOtherShuffles lets each of two peers take its half of each epoch from an order of its own.
func TestOwnBatchesNoticeOtherShuffles(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		const samples = 128
		for _, isSameSeed := range []bool{true, false} {
			run := newJoinedRun(t)
			results := run.joinedPair(func(peer int, b *Bridge, m *mlp) error {
				s := b.Solver(adam())
				random := rand.New(rand.NewSource(int64(peer)))
				if isSameSeed {
					random.Seed(7)
				}

				m.xs, m.ys = noiseOf(5, samples*joinedRows, 5), noiseOf(2, samples*joinedRows, 2)
				for range 2 {
					order := random.Perm(samples)
					for at := peer; at < samples; at += 2 {
						m.pass(order[at])
						stepOn(s, m.weights...)
					}
				}
				return nil
			})

			run.expect(results[0].weights, results...)
			if warnings := run.logs.FilterMessageSnippet("shuffle differently").Len(); (warnings == 0) != isSameSeed {
				t.Errorf("the same seed %t: warnings %v", isSameSeed, run.logs.All())
			}
		}
	})
}

// scheduledLoop trains up to an epoch, with a rate that falls with a counter of the process or with the run's steps.
func scheduledLoop(t *testing.T, epochs int, fromSteps bool) joinedLoop {
	return func(_ int, b *Bridge, m *mlp) error {
		own := adam()
		s := b.Solver(own)
		counter := uint64(0)
		for _, err := range b.Group().Shards(t.Context(), elastic.Samples{Count: 48, Batch: joinedRows, Epochs: epochs}) {
			if err != nil {
				return err
			}
			if fromSteps {
				counter = b.Group().Steps()
			}

			G.WithLearnRate(0.02 / float64(1+counter))(own)
			counter++
			m.pass(0)
			stepOn(s, m.weights...)
		}
		return nil
	}
}

func TestScheduleThatBeginsAgainIsRefused(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		for _, fromSteps := range []bool{false, true} {
			dir := t.TempDir()
			var result joinedResult
			for epochs := 1; epochs <= 2; epochs++ {
				run := newJoinedRun(t)
				run.Configure = func(_ int, c *elastic.Config) { c.Checkpoint.Dir = dir }
				result = run.joinedPeer(0, 1, scheduledLoop(t, epochs, fromSteps))
			}

			if (result.err == nil) != fromSteps || strings.Contains(fmt.Sprint(result.err), "gone back to its first value") == fromSteps {
				t.Errorf("a rate from Steps %t: the resumed run ends with %v", fromSteps, result.err)
			}
		}
	})
}

func TestJoinThenShardsResumes(t *testing.T) {
	want := newJoinedRun(t).joinedPair(overShards(t, 48, 2, 0, sameRow))[0]

	dir := t.TempDir()
	for epochs := 1; epochs <= 2; epochs++ {
		run := newJoinedRun(t)
		run.Configure = func(peer int, c *elastic.Config) { c.Checkpoint.Dir = filepath.Join(dir, fmt.Sprint(peer)) }
		results := run.joinedPair(func(peer int, b *Bridge, m *mlp) error {
			err := overShards(t, 48, epochs, 0, sameRow)(peer, b, m)
			if b.Stats().Steps != 6 {
				t.Errorf("%d steps in the run up to epoch %d, want 6", b.Stats().Steps, epochs)
			}
			return err
		})
		if epochs == 2 {
			run.expect(want.weights, results...)
		}
	}
}

func TestCheckpointComesBeforeTheErrorOfADrain(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		run := newJoinedRun(t)
		run.Configure = func(_ int, c *elastic.Config) { c.Checkpoint = elastic.Checkpoint{Dir: dir, Interval: time.Hour} }

		run.joinedPeer(0, 1, func(_ int, b *Bridge, m *mlp) (err error) {
			s := b.Solver(adam())
			for err == nil {
				m.pass(0)
				err = s.Step(G.NodesToValueGrads(m.weights))
				b.Group().Drain()
			}
			if files, _ := filepath.Glob(fmt.Sprintf("%s/*0%d.ckpt", dir, b.Group().Steps())); len(files) != 1 {
				t.Errorf("no checkpoint of step %d after the error %v", b.Group().Steps(), err)
			}
			return err
		})
	})
}

func TestReplacementDoesNotProlongOwnBatches(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		run := newJoinedRun(t)
		run.Configure = func(_ int, c *elastic.Config) {
			c.MinSize = 2
			c.MinWait = time.Minute
		}
		loop := func(peer int, b *Bridge, m *mlp) error {
			s := b.Solver(adam())
			t.Logf("peer %d begins after step %d", peer, b.Group().Steps())
			for step := range 12 {
				if peer == 1 && step == 5 {
					return errors.New("a crash")
				}
				m.pass(step)
				if err := s.Step(G.NodesToValueGrads(m.weights)); err != nil {
					return err
				}
			}
			return nil
		}

		peertest.Together(2, func(i int) {
			result := run.joinedPeer(i, 2, loop)
			if i == 1 {
				result = run.joinedPeer(2, 1, loop)
			}
			if result.err != nil || result.steps != 12 {
				t.Errorf("peer %d ends after %d steps with %v, want 12", i, result.steps, result.err)
			}
		})
	})
}

// ownLoop trains up to a step, and counts the steps that it makes. With fromSteps it takes its position from the run.
func ownLoop(b *Bridge, m *mlp, fromSteps bool, last int) (made int, err error) {
	m.useVM(b)
	b.Group().Steps() // before Solver this is not the position
	s := b.Solver(adam())
	first := 0
	if fromSteps {
		first = int(b.Group().Steps())
	}

	for step := first; step < last; step++ {
		time.Sleep(time.Second) // virtual, so that a newcomer arrives in the middle
		m.pass(step % 12)
		if err := s.Step(G.NodesToValueGrads(m.weights)); err != nil {
			return made, err
		}
		made++
	}
	return made, nil
}

func TestOwnBatchesResumeOnlyAtTheirPosition(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		train := func(fromSteps bool, last int) (made int, err error) {
			run := newJoinedRun(t)
			run.Configure = func(_ int, c *elastic.Config) { c.Checkpoint.Dir = dir }
			result := run.joinedPeer(0, 1, func(_ int, b *Bridge, m *mlp) (err error) {
				made, err = ownLoop(b, m, fromSteps, last)
				return err
			})
			return made, result.err
		}

		if made, err := train(false, 5); made != 5 || err != nil {
			t.Fatalf("a new run makes %d steps, and ends with %v; want 5", made, err)
		}
		if made, err := train(false, 12); made != 0 || err == nil || !strings.Contains(err.Error(), "Group.Steps") {
			t.Errorf("a loop that begins again makes %d steps, and ends with %v; want a refusal", made, err)
		}
		if made, err := train(true, 12); made != 7 || err != nil {
			t.Errorf("a loop that takes its position makes %d steps, and ends with %v; want 7", made, err)
		}
	})
}

func TestNewcomerWithOwnBatchesNeedsItsPosition(t *testing.T) {
	for _, fromSteps := range []bool{false, true} {
		peertest.Simulate(t, func(t *testing.T) {
			run := newJoinedRun(t)
			var made [2]int
			loop := func(peer int, b *Bridge, m *mlp) (err error) {
				made[peer], err = ownLoop(b, m, fromSteps, 40)
				return err
			}

			peertest.Together(2, func(peer int) {
				time.Sleep(time.Duration(peer) * 10 * time.Second)
				if result := run.joinedPeer(peer, 1, loop); result.err != nil {
					t.Errorf("peer %d: %v", peer, result.err)
				}
			})
			if made[0] != 40 || (made[1] > 0) != fromSteps {
				t.Errorf("with a position from Steps %v, the founder and the newcomer make %v steps", fromSteps, made)
			}
		})
	}
}

package elastic

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/internal/privacy"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A privateRun is a federation whose gradients are huge in the element of their sample, and zero in all others.
type privateRun struct {
	*federation
	budgets string
	means   [][]float64 // of the founder's steps
	drawn   map[uint64][]int
}

const noiseOnly = 5000 // further elements

func newPrivateRun(t *testing.T, secure int, budgets string, s Samples) *privateRun {
	r := &privateRun{federation: newFederation(t, s), budgets: budgets, drawn: map[uint64][]int{}}
	r.configure(func(cfg *Config) {
		cfg.Secure = secure
		cfg.Budgets = r.budgets
	})

	r.loop = func(ctx context.Context, g *Group, p *peer) error {
		gradient := make([]float64, pooledSamples+noiseOnly)
		update := func(mean []float64) error {
			p.model.marks += totalOf(mean)
			if p.index() == 0 {
				r.means = append(r.means, slices.Clone(mean))
			}
			return nil
		}

		for shard, err := range g.Shards(ctx, p.samples) {
			if err == nil && r.at != nil {
				err = r.at(p, shard)
			}
			for _, i := range shard.Samples {
				i += sitesOfTests[p.samples.Set][0]
				gradient[i] = 1e6
				r.mu.Lock()
				r.drawn[shard.Step] = append(r.drawn[shard.Step], i)
				r.mu.Unlock()
			}
			if err == nil {
				err = Mean(ctx, g, gradient, update)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
	return r
}

// addGradient gives the sample of a pass a further gradient, unless that would end the step.
func addGradient(p *peer, shard Shard) error {
	if shard.Last {
		return nil
	}
	return Mean(context.Background(), p.g, make([]float64, pooledSamples+noiseOnly), nil)
}

func (r *privateRun) spent(set string) privacy.History {
	b, err := privacy.OpenBudget(r.budgets, set)
	if err != nil {
		r.t.Fatal(err)
	}
	defer b.Close()
	return b.Spent()
}

// A step is the clipped gradients of the drawn samples, and as much noise as the budget records.
//
// Promise: privacy budget.
func TestPrivateSteps(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		const batch, clip, epsilon = 30, 0.5, 200 // so large that the samples show through the noise

		// Under masks three sites add half of the variance each. In the open each of the four peers adds all of it.
		for secure, variance := range map[int]float64{3: 1.5, 0: 1.5, SecureOff: 4} {
			r := newPrivateRun(t, secure, t.TempDir(), Samples{Batch: batch, Shard: 1, Epochs: 3, Private: Privacy{Epsilon: epsilon, Clip: clip}})
			r.found("north", "north", "south", "west", "cloud")
			r.succeed()

			spent := r.spent("north")
			if got := spent.Epsilon(1e-5); spent.Steps() != 12 || spent[0].Rate != 0.3 || got > epsilon || got < 0.99*epsilon {
				t.Fatalf("the budget has %v, which is ε = %v", spent, got)
			}
			if shown := r.peers[2].g.inspect().Privacy; shown.Epsilon != spent.Epsilon(1e-5) {
				t.Errorf("the status has %v", shown)
			}

			var squares, signal, samples float64
			for step, mean := range r.means {
				for _, x := range mean[pooledSamples:] {
					squares += x * x
				}
				drawn := slices.Sorted(slices.Values(r.drawn[uint64(step)]))
				if len(slices.Compact(drawn)) < len(drawn) {
					t.Errorf("step %d has a sample twice", step)
				}
				for _, i := range drawn {
					signal += mean[i] * batch / clip
					samples++
				}
			}

			noise := math.Sqrt(squares/12/noiseOnly) * batch / clip
			if want := spent[0].Noise * math.Sqrt(variance); math.Abs(noise/want-1) > 0.02 {
				t.Errorf("-secure %d: the noise is %.4f times the clipping norm, want %.4f", secure, noise, want)
			}
			if math.Abs(samples-360) > 110 || math.Abs(signal-samples) > 7*noise*math.Sqrt(samples) {
				t.Errorf("-secure %d: %v samples were drawn, and add up to %v clipping norms", secure, samples, signal)
			}
		}
	})
}

var smallBudget = Samples{Batch: 20, Shard: 1, Epochs: 2, Private: Privacy{Epsilon: 1, Clip: 1}}

// A replacement on a new disk gets the steps of the run, and the budget lasts.
//
// Promise: privacy budget.
func TestPrivateRunWithADeath(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for frame := range 6 {
			r := newPrivateRun(t, []int{SecureOff, 3, 0}[frame%3], t.TempDir(), smallBudget)
			r.killAtFrame(2 * frame)
			r.found("north", "south", "west")
			r.awaitNotice("waits for set south")

			r.budgets = t.TempDir()
			replacement := r.add(1, "south")
			r.wait()

			spent := r.spent("south")
			if replacement.err != nil || len(r.means) < 8 || spent.Steps() < int64(len(r.means)) || spent.Epsilon(1e-5) > 1 {
				t.Errorf("frame %d: after %d updates the budget has %v: %v", frame, len(r.means), spent, replacement.err)
			}
		}
	})
}

// No restart resets it.
//
// Promise: privacy budget.
func TestBudgetOutlivesRuns(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		budgets := t.TempDir()
		run := func(killAt uint64) *privateRun {
			r := newPrivateRun(t, 0, budgets, smallBudget)
			r.killAt(0, killAt)
			r.found("north")
			r.wait()
			return r
		}

		if spent := run(3).spent("north"); spent.Steps() != 3 {
			t.Fatalf("after a crash the budget has %v", spent)
		}

		second := run(100)
		second.awaitNotice("times the noise")
		if spent := second.spent("north"); second.peers[0].err != nil || spent.Steps() != 3+8 || math.Abs(spent.Epsilon(1e-5)-0.999) > 0.001 {
			t.Fatalf("after a second run the budget has %v: %v", spent, second.peers[0].err)
		}

		third := run(100)
		if err := fmt.Sprint(third.peers[0].err); len(third.means) > 0 || !strings.Contains(err, "has spent ε = 1.000 of 1") {
			t.Errorf("a third run makes %d steps: %s", len(third.means), err)
		}
	})
}

// A checkpoint is resumed only if the budget has all steps of its model.
//
// Promise: privacy budget.
func TestPrivateCheckpoints(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		run := func(checkpoints, budgets string, epochs int, private Privacy) error {
			r := newPrivateRun(t, 0, budgets, Samples{Batch: 20, Shard: 1, Epochs: epochs, Private: private})
			r.configure(func(cfg *Config) {
				cfg.Budgets = budgets
				cfg.Checkpoint = Checkpoint{Dir: checkpoints}
			})
			r.found("north")
			r.wait()
			return r.peers[0].err
		}

		private := Privacy{Epsilon: 1, Clip: 1, Epochs: 2}
		noisy, plain, budgets := t.TempDir(), t.TempDir(), t.TempDir()
		if err := errors.Join(run(noisy, budgets, 1, private), run(plain, budgets, 1, Privacy{})); err != nil {
			t.Fatal(err)
		}

		if err := run(plain, budgets, 2, private); !strings.Contains(fmt.Sprint(err), "trained without differential privacy") {
			t.Errorf("from a model without noise: %v", err)
		}
		if err := run(noisy, t.TempDir(), 2, private); !strings.Contains(fmt.Sprint(err), "has had 4 steps on set north") {
			t.Errorf("with a new budget: %v", err)
		}
		if err := run(noisy, budgets, 2, private); err != nil {
			t.Errorf("with its own budget: %v", err)
		}
	})
}

func TestPrivateRefusals(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for want, change := range map[string]func(*privateRun){
			"clipping norm above 0":  func(r *privateRun) { r.samples.Private.Clip = math.NaN() },
			"set Samples.Shard to 1": func(r *privateRun) { r.samples.Shard = 0 },
			"Epochs or Steps":        func(r *privateRun) { r.samples.Epochs = 0 },
			"planned for 4":          func(r *privateRun) { r.samples.Private.Epochs = 1 },
			"without noise":          func(r *privateRun) { r.loop = r.count },
			"only one gradient":      func(r *privateRun) { r.at = addGradient },
		} {
			r := newPrivateRun(t, 0, t.TempDir(), smallBudget)
			change(r)
			r.found("north")
			r.wait()
			if err := r.peers[0].err; !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	})
}

// One unverified step marks the ε of its set, also in later runs, and no other set.
func TestUnverifiedEpsilon(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		budgets := t.TempDir()
		for run, epsilon := range []float64{1, 100} {
			r := newPrivateRun(t, SecureOff, budgets, Samples{Batch: 30, Shard: 1, Steps: 2, Private: Privacy{Epsilon: epsilon, Clip: 1}})
			r.at = func(p *peer, shard Shard) error {
				if run == 0 && p.samples.Set == "north" && shard.Step == 1 {
					ClipperOf(p.g).isUnverified = true
				}
				return nil
			}
			r.found("north", "south")
			r.succeed()

			for _, p := range r.peers {
				spent, want := p.g.inspect().Privacy, p.samples.Set == "north"
				if spent.Unverified != want || strings.Contains(spent.String(), "not verified") != want {
					t.Errorf("run %d: set %s has spent %v", run, p.samples.Set, spent)
				}
			}
		}
	})
}

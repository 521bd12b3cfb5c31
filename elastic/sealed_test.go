package elastic

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
)

// countOwn sums a 1 for each sample of a peer's set.
func countOwn(ctx context.Context, g *Group, s Samples) (float64, error) {
	total := []float64{0}
	err := g.Sum(ctx, s, total, func(samples []int, sums []float64) error {
		sums[0] = float64(len(samples))
		return nil
	})
	return total[0], err
}

// expectOnAll runs two sites with a budget, and checks that each ends with an error that has the text.
func (r *privateRun) expectOnAll(text string) {
	r.t.Helper()
	r.found("north", "south")
	r.wait()
	for _, p := range r.peers {
		if !strings.Contains(fmt.Sprint(p.err), text) {
			r.t.Errorf("%s: got %v, want %q", p.id, p.err, text)
		}
	}
}

// Promise: privacy budget.
func TestSumStaysAtItsSite(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		r := newPrivateRun(t, SecureOff, t.TempDir(), smallBudget)
		train := r.loop
		r.loop = func(ctx context.Context, g *Group, p *peer) error {
			before, errBefore := countOwn(ctx, g, p.samples)
			errTraining := train(ctx, g, p)
			after, errAfter := countOwn(ctx, g, Samples{Set: p.samples.Set, Count: p.samples.Count, Batch: 8})

			if own := float64(p.samples.Count); before != own || after != own {
				t.Errorf("%s has %v samples, but gets the totals %v and %v", p.id, own, before, after)
			}
			return errors.Join(errBefore, errTraining, errAfter)
		}
		r.found("north", "south", "cloud")
		r.succeed()
	})
}

// Promise: privacy budget.
func TestNoBudgetAfterAnOpenSum(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		r := newPrivateRun(t, SecureOff, t.TempDir(), smallBudget)
		train := r.loop
		r.loop = func(ctx context.Context, g *Group, p *peer) error {
			if _, err := countOwn(ctx, g, Samples{Set: p.samples.Set, Count: p.samples.Count, Batch: 8}); err != nil {
				return err
			}
			return train(ctx, g, p)
		}
		r.expectOnAll("an earlier Sum has sent")
	})
}

// A program that has used Mean cannot send a sum of its own in a later step.
//
// Promise: privacy budget.
func TestCommitIsSealed(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		r := newPrivateRun(t, SecureOff, t.TempDir(), smallBudget)
		r.at = func(p *peer, shard Shard) error {
			if shard.Step == 0 || !shard.Last {
				return nil
			}

			sum := func(c *allreduce.Comm, _ Weights) error {
				return c.AllReduce(t.Context(), allreduce.Of([]float64{1}), allreduce.Sum)
			}
			_, err := p.g.Commit(t.Context(), sum, func() error { return errors.New("the sum was sent") })
			return err
		}
		r.expectOnAll("this sum has no noise")
	})
}

// Without a budget the two equal sites would send their state to the third.
//
// Promise: privacy budget.
func TestOwnStateIsNotCopied(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		r := newPrivateRun(t, SecureOff, t.TempDir(), smallBudget)
		r.diverge = ""
		r.at = func(p *peer, shard Shard) error {
			if p.samples.Set == "south" && shard.Step == 1 && shard.Last {
				p.model.marks += 1000
			}
			return nil
		}
		r.add(3, "west")
		r.add(3, "north")
		r.add(3, "south")
		r.wait()

		for _, p := range r.peers {
			if !errors.Is(p.err, ErrDiverged) || !strings.Contains(p.err.Error(), "must not reach another site") {
				t.Errorf("%s: got %v", p.id, p.err)
			}
		}
	})
}

// The budget file of a study is discarded, so its gradients must stay on their host.
//
// Promise: privacy budget.
func TestStudySpendsNoBudgetOnOtherHosts(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		r := newPrivateRun(t, SecureOff, t.TempDir(), smallBudget)
		r.hosts = []string{"a", "b"}
		r.configure(func(cfg *Config) {
			cfg.Budgets = r.budgets
			cfg.measured = true
		})

		r.expectOnAll("measure on one host")
		if spent := r.spent("north"); len(spent) > 0 {
			t.Errorf("the study has spent %v", spent)
		}
	})
}

package elastic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// Some peers end their loop in the middle of the run. They leave, as if they were
// drained, and the others go on without losing a sample. When all do, that is the end.
func TestLoopsThatStopEarly(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	t.Parallel()
	for _, transport := range []string{"shm", "tcp"} {
		for _, who := range [][]int{{0}, {1}, {0, 2}, {0, 1, 2}} {
			t.Run(fmt.Sprint(transport, who), func(t *testing.T) {
				c := newCluster(t, someSamples)
				c.config = func(_ int, cfg *Config) { cfg.Transport = transport }
				c.stops = func(p *peer, s Shard) bool { return s.Step == 10 && slices.Contains(who, slices.Index(c.peers, p)) }
				for range 3 {
					c.start(3)
				}
				c.wait()
				var gone []*peer
				for _, i := range who {
					p := c.peers[i]
					gone = append(gone, p)
					if all := len(who) == 3; p.err != nil || p.steps != 10 || p.complete || p.g.Complete() != all || p.g.Drained() == all {
						t.Errorf("%s ends after %d steps with %v, complete %v, drained %v", p.id, p.steps, p.err, p.g.Complete(), p.g.Drained())
					}
				}
				if len(who) < 3 {
					c.check(gone...)
				}
			})
		}
	}
}

// Without Shards a peer that has one batch more makes that step alone.
func TestOneBatchMore(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			if err := g.Sync(ctx); err != nil {
				return err
			}
			batches := 7
			if p.id == "p1-0" {
				batches++
			}
			for range batches {
				x := []float64{1}
				_, err := g.Commit(ctx, func(comm *allreduce.Comm, _ Weights) error {
					x[0] = 1
					return comm.AllReduce(ctx, allreduce.Of(x), allreduce.Sum)
				}, func() error {
					p.model.counts[0] += x[0]
					return nil
				})
				if err != nil {
					return err
				}
			}
			return nil
		}
		for range 3 {
			c.start(3)
		}
		c.wait()
		for i, p := range c.peers {
			steps, sum := uint64(7), 21.0
			if i == 1 {
				steps, sum = 8, 22
			}
			if p.err != nil || p.g.Steps() != steps || p.model.counts[0] != sum || p.g.Complete() != (i == 1) {
				t.Errorf("%s: %d steps with sum %v, complete %v, %v; want %d, %v", p.id, p.g.Steps(), p.model.counts[0], p.g.Complete(), p.err, steps, sum)
			}
		}
	})
}

// Peers whose programs differ, and of which none prevails, fail, and hear what each of them wanted.
func TestProgramsThatDiffer(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.vector = func(_ *Group, p *peer) []float64 {
			if p.id == "p1-0" {
				return make([]float64, 501)
			}
			return make([]float64, 500)
		}
		for range 2 {
			c.start(2)
		}
		c.wait()
		for _, p := range c.peers {
			if !errors.Is(p.err, allreduce.ErrMismatch) && (p.err == nil || !strings.Contains(p.err.Error(), allreduce.ErrMismatch.Error())) ||
				!strings.Contains(p.err.Error(), "501") || !strings.Contains(p.err.Error(), "500") {
				t.Errorf("%s: %v, want an error that names both lengths", p.id, p.err)
			}
		}
	})
}

// A program may have a loop of its own around Shards. Whoever comes, or resumes, in the
// middle of one of its rounds works to the end of the last.
func TestLoopAroundShards(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		one := someSamples
		one.Epochs = 1 // 16 steps
		begin := func() *restart {
			r := newRestart(t, func(int) string { return dir }, 5)
			r.samples, r.calls = one, 3
			return r
		}
		all := func(r *restart) {
			t.Helper()
			r.wait()
			for _, p := range r.peers {
				if p.err != nil || p.steps != 48 || !p.complete {
					t.Errorf("%s ends after %d steps, complete %v, with %v; want 48", p.id, p.steps, p.complete, p.err)
				}
				for s, n := range p.model.counts {
					if n != 3 {
						t.Fatalf("%s: sample %d was consumed %v times in 3 rounds", p.id, s, n)
					}
				}
			}
		}
		begin().killAll(2, 23)
		r := begin()
		came := make(chan uint64, 1)
		r.heard = func(p *peer, e event.Event) {
			if e.Kind == "view" && len(e.Peers) == 3 {
				select {
				case came <- e.Epoch:
				default:
				}
			}
		}
		r.at = func(p *peer, s Shard) error {
			if p.id == "p0-0" && s.Step == 34 && s.Last {
				r.start(1)
				select {
				case e := <-came:
					p.awaitChange(r.ctx, e)
				case <-r.ctx.Done():
				}
			}
			return nil
		}
		r.start(2)
		r.start(2)
		all(r)
	})
}

// Another loop over Shards is for the same samples.
func TestLoopsOverOtherSamples(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.calls = 2
		c.at = func(p *peer, _ Shard) error {
			p.samples.Batch = 64
			return nil
		}
		c.start(1)
		c.wait()
		if err := c.peers[0].err; err == nil || !strings.Contains(err.Error(), "Shards is called again with other samples") {
			t.Errorf("%v, want an error that says what was called", err)
		}
	})
}

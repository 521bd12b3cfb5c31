package elastic

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// A hoard is a cluster whose peers send a part of what they find in each step, and keep
// the rest until a step is whole.
type hoard struct {
	*cluster

	mu     sync.Mutex // guards the fields below
	steps  map[[2]uint64]bool
	last   map[uint64]uint64 // by view: the last step in it
	broken map[uint64]bool   // views whose ring broke
}

func newHoard(t *testing.T, s Samples) *hoard {
	h := &hoard{cluster: newCluster(t, s), steps: map[[2]uint64]bool{}, last: map[uint64]uint64{}, broken: map[uint64]bool{}}
	h.loop = h.train
	h.heard = h.hears
	return h
}

func (h *hoard) hears(p *peer, e event.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch e.Kind {
	case event.Broken:
		h.broken[e.Epoch] = true
	case event.Step:
		at := [2]uint64{e.Epoch, e.Steps}
		whole := p.g.sampler.Flush.Done
		if was, seen := h.steps[at]; seen && was != whole {
			h.t.Errorf("view %d, step %d: whole is %v for %s, and %v for others", e.Epoch, e.Steps, whole, p.id, was)
		}
		h.steps[at] = whole
		h.last[e.Epoch] = max(h.last[e.Epoch], e.Steps)
	}
}

func (h *hoard) train(ctx context.Context, g *Group, p *peer) error {
	g.Carries()
	has, sum := make([]float64, p.samples.Count), make([]float64, p.samples.Count)
	for shard, err := range g.Shards(ctx, p.samples) {
		if err != nil {
			return err
		}
		if err := h.at(p, shard); err != nil {
			return err
		}
		for _, s := range shard.Samples {
			has[s]++
		}
		early, first, ok := g.EarlyRound()
		if !shard.Last {
			continue
		}
		whole := false
		send := func(s int) bool { return whole || s%3 == 0 }
		counts, err := g.Commit(ctx, func(c *allreduce.Comm, w Weights) error {
			if ok && c == early && w != first {
				return fmt.Errorf("weights were %v early, are %v", first, w)
			}
			whole = w.Whole
			for s, n := range has {
				if sum[s] = 0; send(s) {
					sum[s] = n
				}
			}
			return c.AllReduce(ctx, allreduce.Of(sum), allreduce.Sum)
		}, func() error {
			for s, n := range sum {
				p.model.counts[s] += n
			}
			return nil
		})
		if err != nil {
			return err
		}
		for s := range has {
			if !counts || send(s) {
				has[s] = 0
			}
		}
	}
	p.steps, p.drained = g.Steps(), g.Drained()
	return nil
}

// verify checks that a whole step was before each checkpoint and each change in good order.
func (h *hoard) verify(dir string) {
	h.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	whole, saved := map[string]bool{}, stepsIn(h.t, dir)
	for at, is := range h.steps {
		steps := fmt.Sprint(at[1])
		whole[steps] = whole[steps] || is
	}
	for _, s := range saved {
		if !whole[s] {
			h.t.Errorf("a checkpoint after step %s, which was not whole", s)
		}
	}
	for view, s := range h.last {
		if !h.broken[view] && !h.steps[[2]uint64{view, s}] {
			h.t.Errorf("view %d ends after step %d, which was not whole", view, s)
		}
	}
	all := 0
	for _, is := range h.steps {
		if is {
			all++
		}
	}
	h.t.Logf("%d of %d steps were whole, in %d views, of which %d broke; %d checkpoints", all, len(h.steps), len(h.last), len(h.broken), len(saved))
	if all == len(h.steps) {
		h.t.Error("nobody could ever keep anything")
	}
}

// Peers that carry something join, leave, write checkpoints and ask, at any time, and in
// some runs one is killed. All see the same steps as whole; and if nobody died, nothing
// that anybody has found is missing in the end, or in a checkpoint.
//
// This assumes that all peers call Carries.
//
// Promise: planned changes.
func TestWholeSteps(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	seeds.Each(t, 8, func(t *testing.T, seed uint64) {
		t.Parallel()
		simulate(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			n := 2 + rng.IntN(3)
			h := newHoard(t, Samples{Count: 400, Batch: 24, Shard: 4, Epochs: 5, Seed: seed, Local: rng.IntN(3)})
			every := Checkpoint{Dir: t.TempDir(), Keep: 1000, Every: uint64(2 + rng.IntN(12))}
			if rng.IntN(3) == 0 {
				every.Every, every.Interval = 0, time.Duration(1+rng.IntN(40))*time.Millisecond
			}
			h.config = func(_ int, cfg *Config) { cfg.Checkpoint, cfg.ReportSteps = every, true }
			pace := time.Duration(rng.IntN(3)) * 3 * time.Millisecond
			type turn struct {
				step uint64
				peer int
			}
			deeds, who := map[turn]func(p *peer) error{}, rng.Perm(n)
			plan := func(who int, deed func(p *peer) error) { deeds[turn{uint64(2 + rng.IntN(30)), who}] = deed }
			plan(who[0], func(*peer) error { h.start(0); return nil })
			plan(who[0], func(p *peer) error { p.g.AskWhole(); return nil })
			plan(who[1], func(p *peer) error { p.g.Drain(); return nil })
			dies := n > 2 && seed%3 == 0
			if dies {
				plan(who[2], func(p *peer) error { p.kill(); return errKilled })
			}
			h.at = func(p *peer, s Shard) error {
				if s.Last {
					time.Sleep(pace)
				}
				h.mu.Lock()
				at := turn{s.Step, p.index()}
				deed := deeds[at]
				delete(deeds, at)
				h.mu.Unlock()
				if deed != nil {
					return deed(p)
				}
				return nil
			}
			for range n {
				h.start(n)
			}
			h.wait()
			h.verify(every.Dir)
			if dies {
				return // and what it had kept is lost
			}
			h.check(slices.DeleteFunc(slices.Clone(h.peers), func(p *peer) bool { return !p.drained && !tooLate(p.err) })...)
		})
	})
}

package elastic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
)

var testSet = Samples{Count: 503, Batch: 5}

// sumCounts counts each sample of testSet over the ring, and returns an error unless all counts are 1. It calls before
// for each batch that this peer computes.
func sumCounts(ctx context.Context, g *Group, before func() error) error {
	counts := make([]float64, testSet.Count)
	err := g.Sum(ctx, testSet, counts, func(samples []int, counts []float64) error {
		for _, i := range samples {
			counts[i]++
		}
		return before()
	})
	if err == nil && (slices.Min(counts) != 1 || slices.Max(counts) != 1) {
		return fmt.Errorf("samples count %v to %v times", slices.Min(counts), slices.Max(counts))
	}
	return err
}

// trainEpoch makes one call of Shards.
func trainEpoch(ctx context.Context, g *Group, p *peer) error {
	for _, err := range g.Shards(ctx, Samples{Count: 64, Batch: 16, Epochs: 1}) {
		if err != nil {
			return err
		}
		update := func([]float64) error {
			p.model.marks++
			return nil
		}
		if err := Mean(ctx, g, []float64{1}, update); err != nil {
			return err
		}
	}
	return nil
}

// succeed waits for the peers, and checks that all but the killed ones have ended well.
func (c *cluster) succeed() {
	c.t.Helper()
	c.wait()
	for _, p := range c.peers {
		if p.err != nil && !errors.Is(p.err, errKilled) {
			c.t.Errorf("%s: %v", p.id, p.err)
		}
	}
}

// TestSumWithoutTraining checks that every peer computes a part, and no batch is computed twice.
func TestSumWithoutTraining(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for size := 1; size <= 7; size++ {
			c := newCluster(t, someSamples)
			batches := make([]int, size)
			c.loop = func(ctx context.Context, g *Group, p *peer) error {
				return sumCounts(ctx, g, func() error {
					batches[p.index()]++
					return nil
				})
			}
			for range size {
				c.start(size)
			}
			c.succeed()

			all := 0
			for _, n := range batches {
				all += n
			}
			if all != 101 || slices.Min(batches) == 0 {
				t.Errorf("the peers have computed %v of 101 batches", batches)
			}
		}
	})
}

// TestSumSurvivesDeaths kills a peer in the sum before training, between the epochs, or after them.
func TestSumSurvivesDeaths(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for fatal := range 3 {
			c := newCluster(t, someSamples)
			c.loop = func(ctx context.Context, g *Group, p *peer) error {
				for epoch := 0; ; epoch++ {
					err := sumCounts(ctx, g, func() error {
						if epoch != fatal || p.index() != fatal {
							return nil
						}
						p.kill()
						return errKilled
					})
					if err != nil || epoch == 2 {
						p.steps = g.Steps()
						return err
					}
					if err := trainEpoch(ctx, g, p); err != nil {
						return err
					}
				}
			}
			for range 4 {
				c.start(4)
			}
			c.succeed()

			if last := c.peers[3]; last.steps != 8 || last.model.marks != 8 {
				t.Errorf("a death in sum %d: %d steps lead to %v, want 8 and 8", fatal, last.steps, last.model.marks)
			}
		}
	})
}

// TestSumChangesHands lets a newcomer take over a long sum from a peer that is drained.
func TestSumChangesHands(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		began := make(chan struct{})
		begin := sync.OnceFunc(func() { close(began) })
		var helped atomic.Bool

		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			err := sumCounts(ctx, g, func() error {
				begin()
				if p.index() == 1 {
					helped.Store(true)
				} else if helped.Load() {
					g.Drain()
				}
				if p.index() == 0 || g.Size() == 2 {
					time.Sleep(time.Second / 2) // the sum is long
				}
				return nil
			})
			p.drained = errors.Is(err, ErrDrained)
			return err
		}
		first := c.start(1)
		<-began
		second := c.start(1)
		c.succeed()

		if !first.drained || second.drained || second.model.marks != first.model.marks {
			t.Errorf("drained: %t and %t; models: %v and %v", first.drained, second.drained, first.model.marks, second.model.marks)
		}
	})
}

// TestSumOnOnePeer checks that a sum which the others do not call neither hangs nor harms the training.
func TestSumOnOnePeer(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			for range 2 {
				if err := trainEpoch(ctx, g, p); err != nil {
					return err
				}
				if p.index() != 0 {
					continue
				}
				if err := sumCounts(ctx, g, func() error { return nil }); err != nil {
					return err
				}
			}
			return nil
		}
		c.start(2)
		c.start(2)
		c.succeed()

		for _, p := range c.peers {
			if p.model.marks != 8 {
				t.Errorf("%s has made %v updates, want 8", p.id, p.model.marks)
			}
		}
	})
}

func TestSumInsideShardsIsRefused(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.at = func(p *peer, _ Shard) error { return sumCounts(c.ctx, p.g, nil) }
		p := c.start(1)
		c.wait()

		if p.err == nil || !strings.Contains(p.err.Error(), "Sum inside a loop over Shards") {
			t.Errorf("got %v", p.err)
		}
	})
}

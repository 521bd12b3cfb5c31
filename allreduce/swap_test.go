package allreduce_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/tcp"
)

// eachPair runs a test with two peers over sockets, and in memory with a window that does and does not hold a frame.
func eachPair(t *testing.T, test func(*group)) {
	noLeaks(t)
	for _, g := range []*group{
		openTCP(t, 2, tcp.Config{}, allreduce.Config{}),
		open(t, 2, ringtest.Options{Pollable: true}, allreduce.Config{}),
		open(t, 2, ringtest.Options{Pollable: true, Window: 1 << 10}, allreduce.Config{}),
	} {
		test(g)
		g.close()
	}
}

// Each peer sometimes starts a work instead, so that swaps also meet frames of later collectives.
func TestSwapsMixWithWorks(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	eachPair(t, func(g *group) {
		var todo []job
		var bytes uint64
		for i := range 300 {
			todo = append(todo, jobs[i%len(jobs)](r, ops[r.IntN(len(ops))], 2, r.IntN(30)*r.IntN(30)))
			bytes += uint64(len(todo[i].vectors[0].Bytes()))
		}

		g.must(func(ctx context.Context, c *allreduce.Comm) (err error) {
			var started []*allreduce.Work
			for i, j := range todo {
				if i%(7+c.Rank()) == 0 {
					started = append(started, c.Start(j.vectors[c.Rank()], j.op))
				} else {
					err = errors.Join(err, c.AllReduce(ctx, j.vectors[c.Rank()], j.op))
				}
			}
			for _, w := range started {
				err = errors.Join(err, w.Wait(ctx))
			}

			for _, j := range todo {
				err = errors.Join(err, j.check(c.Rank()))
			}
			if got := c.Stats(); got.SentBodies != bytes || got.ReceivedBodies != bytes {
				t.Errorf("got %+v, want %d bytes each way", got, bytes)
			}
			return err
		})
	})
}

// After many swaps, rank 1 does something else than rank 0.
func TestSwapFails(t *testing.T) {
	for name, tt := range map[string]struct {
		other func(context.Context, *allreduce.Comm) error
		want  error
	}{
		"length":    {reduce[float32](allreduce.Sum, 2), allreduce.ErrMismatch},
		"operation": {reduce[float32](allreduce.Max, 1), allreduce.ErrMismatch},
		"lane":      {reduce[float32](allreduce.Sum, 100_000), allreduce.ErrMismatch},
		"close":     {func(_ context.Context, c *allreduce.Comm) error { return errors.Join(c.Close(), c.Err()) }, ring.ErrBroken},
	} {
		eachPair(t, func(g *group) {
			usual := reduce[float32](allreduce.Sum, 1)
			errs := g.each(func(ctx context.Context, c *allreduce.Comm) error {
				for range 50 {
					if err := usual(ctx, c); err != nil {
						return err
					}
				}
				if c.Rank() == 1 {
					return tt.other(ctx, c)
				}
				return usual(ctx, c)
			})

			for rank, err := range errs {
				if !errors.Is(err, tt.want) {
					t.Errorf("%s, rank %d: got %v, want %v", name, rank, err, tt.want)
				}
			}
		})
	}
}

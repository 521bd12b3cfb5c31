package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/tcp"
)

// gradients have some elements that are much larger than others.
var gradients = randomVectors(func(r *rand.Rand) float32 { return float32(r.NormFloat64() * math.Exp(r.NormFloat64())) })

// errorOf sums by an algorithm, and returns how far that is from the exact sum, as a share
// of it, and the most bytes that a peer sends.
func errorOf(g *group, a allreduce.Algorithm, length int) (off float64, sent uint64) {
	g.Helper()
	x, want := make([][]float32, len(g.comms)), make([]float64, length)
	for rank := range x {
		x[rank] = gradients(rand.New(rand.NewPCG(5, uint64(rank))), length)
		for i, v := range x[rank] {
			want[i] += float64(v)
		}
	}
	before := make([]uint64, len(x))
	for rank, c := range g.comms {
		before[rank] = c.Stats().SentBodies
	}
	g.must(func(ctx context.Context, c *allreduce.Comm) error {
		return c.AllReduceBy(ctx, a, allreduce.Of(x[c.Rank()]), allreduce.Sum)
	})
	for rank, c := range g.comms {
		sent = max(sent, c.Stats().SentBodies-before[rank])
	}
	sameBits(g, x, fmt.Sprintf("%v among %d", a, len(x)))
	var diff, all float64
	for i, v := range x[0] {
		diff += (float64(v) - want[i]) * (float64(v) - want[i])
		all += want[i] * want[i]
	}
	return math.Sqrt(diff / all), sent
}

// TestDirectError: what a codec loses does not grow with the number of peers, and
// costs no more bytes than round the ring.
func TestDirectError(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	noLeaks(t)
	const length = 1 << 16
	for _, n := range few(64, 2, 4, 8) {
		g := openMesh(t, n, ringtest.Options{FrameBytes: 256 << 10}, allreduce.Config{Codec: codec.Int8{}})
		if got := g.comms[0].Choice(allreduce.Of(make([]float32, 1))); (got == allreduce.Direct) != (n > 2) {
			t.Errorf("%d peers choose %v", n, got)
		}
		off, sent := errorOf(g, allreduce.Auto, length)
		round, sentRound := errorOf(g, allreduce.Ring, length)
		t.Logf("%d peers: off by %.4f, round the ring %.4f; %d bytes sent, %d", n, off, round, sent, sentRound)
		if off > 0.035 {
			t.Errorf("%d peers: off by %v", n, off)
		}
		if float64(sent) > 1.02*float64(sentRound) {
			t.Errorf("%d peers: %d bytes sent, round the ring %d", n, sent, sentRound)
		}
		g.close()
	}
}

// TestDirectIsExact holds the bits to be those of the oracle where a codec loses nothing,
// in many pieces and few, while links are slow, and while others are polled.
func TestDirectIsExact(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	noLeaks(t)
	r := rand.New(rand.NewPCG(8, 6))
	for m, n := range few(7, 3, 4) {
		for k, opts := range []ringtest.Options{{FrameBytes: 700, Window: 1000}, {Lanes: 2}, {Pollable: true, FrameBytes: 40 << 10, Window: 40 << 10}} {
			g := openMesh(t, n, opts, allreduce.Config{Codec: new(codec.Zstd)})
			for i, job := range jobs {
				for _, length := range []int{0, n + 1, 20011} {
					if length > n+1 && (i+k+m)%3 != 0 {
						continue // each type is long once in each ring, and once over each kind of link
					}
					j := job(r, ops[i%len(ops)], n, length)
					g.must(func(ctx context.Context, c *allreduce.Comm) error {
						if err := c.AllReduceBy(ctx, allreduce.Direct, j.vectors[c.Rank()], j.op); err != nil {
							return err
						}
						return j.check(c.Rank())
					})
				}
			}
			g.close()
		}
	}
}

// TestDirectInFlight starts several at once, some of them without a codec, and waits for
// them in another order on each peer.
func TestDirectInFlight(t *testing.T) {
	const n, length = 5, 30000
	for _, opts := range []ringtest.Options{{FrameBytes: 2000, Window: 2000}, {Pollable: true}} {
		g := openMesh(t, n, opts, allreduce.Config{Codec: codec.Half{}, InFlightBytes: 10 * length})
		g.must(func(ctx context.Context, c *allreduce.Comm) error {
			var works []*allreduce.Work
			var all [][]float32
			for i := range 20 {
				x := make([]float32, length)
				for j := range x {
					x[j] = float32(i + j%3)
				}
				k := c
				if i%4 == 3 {
					k = c.With(nil)
				}
				works, all = append(works, k.Start(allreduce.Of(x), allreduce.Sum)), append(all, x)
			}
			for k := range works {
				i := (k*3 + c.Rank()*7) % len(works)
				if err := works[i].Wait(ctx); err != nil {
					return err
				}
				for j, v := range all[i] {
					if v != float32(n*(i+j%3)) {
						return fmt.Errorf("sum %d, element %d is %v", i, j, v)
					}
				}
			}
			return c.Barrier(ctx)
		})
		g.close()
	}
}

// TestDirectRest: what is left out is what was rounded.
func TestDirectRest(t *testing.T) {
	for _, n := range []int{3, 4, 6} {
		g := openMesh(t, n, ringtest.Options{FrameBytes: 5000}, allreduce.Config{})
		for _, k := range restCodecs {
			for _, length := range []int{0, 1, n + 1, 20011} {
				checkRest(g, k, length)
			}
		}
		g.close()
	}
}

// TestDirectDeath breaks something in the middle.
func TestDirectDeath(t *testing.T) {
	opts := ringtest.Options{FrameBytes: 1 << 10, Window: 2 << 10, Delay: time.Millisecond}
	for name, tt := range map[string]struct {
		fault func(*group)
		limit time.Duration
	}{
		"cut":   {func(g *group) { g.net.Cut("p0", "p3") }, 300 * time.Millisecond},
		"kill":  {func(g *group) { g.net.Kill("p1") }, 300 * time.Millisecond},
		"stall": {func(g *group) { g.net.Stall("p1") }, 2 * silence},
		"close": {func(g *group) { go g.comms[1].Close() }, 300 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := openMesh(t, 6, opts, allreduce.Config{Codec: codec.Int8{}})
				if d := breaking(t, g, tt.fault); d > tt.limit {
					t.Errorf("the last rank knew after %v, want %v at most", d, tt.limit)
				}
			})
		})
	}
}

// TestDirectOverTCP closes one in the middle, over sockets.
func TestDirectOverTCP(t *testing.T) {
	noLeaks(t)
	g := openTCP(t, 5, tcp.Config{}, allreduce.Config{Codec: codec.Int8{}})
	checkRest(g, codec.Int8{}, 100001)
	closing(g)
}

// TestDirectMismatch: who wants something else is named.
func TestDirectMismatch(t *testing.T) {
	for want, other := range map[string]call{
		"p2 requested the sum of 999 float32 (int8)": by(allreduce.Auto, 999),
		"p2 requested the sum of 1000 float32 (raw)": func(ctx context.Context, c *allreduce.Comm) error { return by(allreduce.Auto, 1000)(ctx, c.With(nil)) },
		"p2 requested the sum of 1000 float32 (half)": func(ctx context.Context, c *allreduce.Comm) error {
			return by(allreduce.Auto, 1000)(ctx, c.With(codec.Half{}))
		},
		"p2 requested a barrier": func(ctx context.Context, c *allreduce.Comm) error { return c.Barrier(ctx) },
	} {
		g := openMesh(t, 5, ringtest.Options{}, allreduce.Config{Codec: codec.Int8{}})
		for rank, err := range g.each(func(ctx context.Context, c *allreduce.Comm) error {
			if c.Rank() == 2 {
				return other(ctx, c)
			}
			return by(allreduce.Auto, 1000)(ctx, c)
		}) {
			if !errors.Is(err, allreduce.ErrMismatch) || !strings.Contains(err.Error(), want) {
				t.Errorf("rank %d: %v, want %q", rank, err, want)
			}
		}
		g.close()
	}
}

// TestDirectUndecodable names the peer whose bytes make no sense.
func TestDirectUndecodable(t *testing.T) {
	g := openMesh(t, 4, ringtest.Options{}, allreduce.Config{Codec: liar{}})
	for rank, err := range g.each(reduce[float32](allreduce.Sum, 1000)) {
		if !errors.Is(err, ring.ErrBroken) || !strings.Contains(err.Error(), "the part of p") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

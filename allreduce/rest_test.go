package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// checkRest sums by a codec that loses something: what all have got and what is left are
// together what all have given.
func checkRest(g *group, k allreduce.Codec, length int) {
	g.Helper()
	const by = 1 / 3.0
	n := len(g.comms)
	want, got, scale := make([]float64, length), make([]float64, length), make([]float64, length)
	to, from, rest := make([][]float32, n), make([][]float32, n), make([][]float32, n)
	for rank := range n {
		to[rank], from[rank], rest[rank] = make([]float32, length), random(length, rank), random(length, 99)
	}
	g.must(func(ctx context.Context, c *allreduce.Comm) error {
		r := c.Rank()
		mine := slices.Clone(from[r])
		s := allreduce.Into{To: allreduce.Of(to[r]), From: allreduce.Of(from[r]), By: by, Rest: allreduce.Of(rest[r])}
		err := c.With(k).StartSum(s).Wait(ctx)
		if err == nil && !slices.Equal(mine, from[r]) {
			err = errors.New("what was summed up has changed")
		}
		return err
	})
	sameBits(g, to, fmt.Sprintf("%s, %d among %d", k.Name(), length, n))
	lost := 0.0
	for i := range length {
		got[i] = float64(to[0][i])
		for rank := range n {
			want[i] += by * float64(from[rank][i])
			scale[i] += math.Abs(by * float64(from[rank][i]))
			got[i] += float64(rest[rank][i])
			lost += math.Abs(float64(rest[rank][i]))
		}
		if math.Abs(got[i]-want[i]) > 1e-6*scale[i] {
			g.Fatalf("%s, %d among %d: element %d and what is left of it are %v, want %v", k.Name(), length, n, i, got[i], want[i])
		}
	}
	if (lost == 0) != (n == 1 || length == 0 || !k.Lossy()) {
		g.Errorf("%s, %d among %d: %v is left", k.Name(), length, n, lost)
	}
}

var restCodecs = []allreduce.Codec{allreduce.Raw, codec.Half{}, codec.Int8{}, new(codec.Zstd)}

func TestRest(t *testing.T) {
	noLeaks(t)
	for _, n := range []int{1, 2, 3, 5} {
		g := open(t, n, ringtest.Options{FrameBytes: 5000, Lanes: 1 + n%2}, allreduce.Config{Codec: new(codec.Zstd)})
		for _, k := range restCodecs {
			for _, length := range []int{0, 1, n + 1, 20011} {
				checkRest(g, k, length)
			}
		}
		g.close()
	}
	for _, hosts := range []string{"aabb", "aaabb"} {
		g := onHosts(t, hosts, ringtest.Options{FrameBytes: 5000}, allreduce.Config{})
		for _, k := range restCodecs {
			checkRest(g, k, 150001)
		}
		g.close()
	}
}

// TestRestOfInfinity: what is no number is not remembered.
func TestRestOfInfinity(t *testing.T) {
	g := open(t, 2, ringtest.Options{}, allreduce.Config{Codec: codec.Int8{}})
	g.must(func(ctx context.Context, c *allreduce.Comm) error {
		x, rest := make([]float32, 1000), make([]float32, 1000)
		x[3], x[700] = float32(math.Inf(1)), float32(math.NaN())
		s := allreduce.Into{To: allreduce.Of(x), From: allreduce.Of(x), By: 1, Rest: allreduce.Of(rest)}
		if err := c.SumEach(ctx, []allreduce.Into{s}); err != nil {
			return err
		}
		if !math.IsNaN(float64(x[3])) || slices.ContainsFunc(rest, func(x float32) bool { return x != 0 }) {
			return fmt.Errorf("an infinity becomes %v, and leaves %v", x[3], rest)
		}
		return nil
	})
}

// TestWith: each collective has the codec that it was begun with, and those who differ
// are named.
func TestWith(t *testing.T) {
	g := open(t, 3, ringtest.Options{}, allreduce.Config{Codec: codec.Half{}})
	g.must(func(ctx context.Context, c *allreduce.Comm) error {
		for _, k := range []allreduce.Codec{nil, codec.Int8{}, allreduce.Raw, codec.Half{}} {
			x := []float32{1.0001}
			w := c.With(k).Start(allreduce.Of(x), allreduce.Sum)
			if err := w.Wait(ctx); err != nil {
				return err
			}
			raw := k == nil || k.ID() == allreduce.Raw.ID()
			if exact := x[0] == float32(1.0001)+float32(1.0001)+float32(1.0001); exact != raw && k != (codec.Int8{}) {
				return fmt.Errorf("with %v: %v", k, x)
			}
		}
		return nil
	})
	for rank, err := range g.each(func(ctx context.Context, c *allreduce.Comm) error {
		if c.Rank() == 1 {
			c = c.With(codec.Int8{})
		}
		return c.AllReduce(ctx, allreduce.Of(make([]float32, 100)), allreduce.Sum)
	}) {
		if !errors.Is(err, allreduce.ErrMismatch) || !strings.Contains(err.Error(), "p1 requested the sum of 100 float32 (int8)") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

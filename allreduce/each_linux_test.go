package allreduce_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// eachTask sums up vectors of many lengths at once, and looks whether they have the
// bits that each has alone.
func eachTask(seed uint64, n int) func(context.Context, *allreduce.Comm) error {
	lengths := []int{3, 70001, 0, 128, 40003, 129}
	if seed%3 == 2 {
		lengths = append(lengths, 100000) // too much for one turn
	}
	return func(ctx context.Context, c *allreduce.Comm) error {
		r := rand.New(rand.NewPCG(seed, uint64(c.Rank())))
		var sums []allreduce.Into
		var mine, want [][]float32
		for _, length := range lengths {
			x := randomFloats(r, length)
			mine, want = append(mine, x), append(want, slices.Clone(x))
			sums = append(sums, allreduce.Into{To: allreduce.Of(make([]float32, length)), From: allreduce.Of(slices.Clone(x)), By: 1 / 3.0})
		}
		tail := []float64{float64(c.Rank()), 1}
		sums = append(sums, allreduce.Into{To: allreduce.Of(tail), From: allreduce.Of(tail), By: 1})
		for _, x := range want {
			if err := c.AllReduceScaled(ctx, allreduce.Of(x), allreduce.Sum, allreduce.Scale{Before: 1, After: 1 / 3.0}); err != nil {
				return err
			}
		}
		if err := c.SumEach(ctx, sums); err != nil {
			return err
		}
		for i, length := range lengths {
			if got := allreduce.Elements[float32](sums[i].To); !slices.Equal(got, want[i]) {
				return fmt.Errorf("%d elements: got %v…, want %v…", length, got[:min(4, length)], want[i][:min(4, length)])
			}
			if !slices.Equal(allreduce.Elements[float32](sums[i].From), mine[i]) {
				return fmt.Errorf("%d elements: what was summed up has changed", length)
			}
		}
		if want := []float64{float64(n * (n - 1) / 2), float64(n)}; !slices.Equal(tail, want) {
			return fmt.Errorf("the last sum is %v, want %v", tail, want)
		}
		return nil
	}
}

func TestSumEach(t *testing.T) {
	noLeaks(t)
	for _, n := range []int{1, 2, 3} {
		g := open(t, n, ringtest.Options{}, allreduce.Config{})
		g.must(eachTask(1, n))
		g.close()
	}
}

// TestSumEachInMemory: in shared memory nothing is sent, and the bits are the same.
func TestSumEachInMemory(t *testing.T) {
	noLeaks(t)
	for n, g := range openSharedGroups(t, 5, 2, 3) {
		for i := range 6 {
			g.must(eachTask(uint64(i), n))
		}
		if s := g.comms[0].Stats(); s.Frames != 0 {
			t.Errorf("%d peers: %d frames were sent", n, s.Frames)
		}
	}
}

// TestAtOnce: only where a peer has one processor.
func TestAtOnce(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	for processors := 1; processors <= 2; processors++ {
		runtime.GOMAXPROCS(processors)
		g := openShared(t, 2, allreduce.Config{})
		g.must(func(ctx context.Context, c *allreduce.Comm) error {
			if err := c.AllReduce(ctx, allreduce.Of([]float32{1}), allreduce.Sum); err != nil {
				return err
			}
			if got := c.AtOnce(); got != (processors == 1) {
				return fmt.Errorf("%d processors: %v", processors, got)
			}
			return nil
		})
		g.close()
	}
}

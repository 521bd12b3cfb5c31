package python

import (
	"context"
	"math"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// buffers is the adapter.Rider for what each pass changes besides gradients, such as the running statistics of
// batch norm. All peers get the mean of the changes, so a constant keeps its bits.
type buffers struct {
	shared []float64 // equal on all peers, after the last committed step
	own    []float64 // after this peer's passes; show replaces these values
	mean   []float64 // of the last Reduce that has succeeded
	sums   []float64 // of the changes, and then of the weights
}

func newBuffers(shared, own []float64) *buffers {
	return &buffers{shared: shared, own: own, mean: make([]float64, len(own)), sums: make([]float64, len(own)+1)}
}

// Reduce averages the changes. Where the shared value is not finite, it averages the values.
func (b *buffers) Reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	weight := w.Mine / w.Total
	clear(b.sums)
	b.sums[len(b.own)] = weight
	for i, x := range b.own {
		switch {
		case weight == 0:
		case !finite(b.shared[i]):
			b.sums[i] = x * weight
		case finite(x): // else it is from a bad sample
			b.sums[i] = (x - b.shared[i]) * weight
		}
	}

	if err := c.With(nil).AllReduce(ctx, allreduce.Of(b.sums), allreduce.Sum); err != nil {
		return err
	}

	total := b.sums[len(b.own)]
	for i, was := range b.shared {
		switch {
		case total == 0:
			b.mean[i] = was
		case finite(was):
			b.mean[i] = was + b.sums[i]/total
		default:
			b.mean[i] = b.sums[i] / total
		}
	}
	return nil
}

func finite(x float64) bool { return !math.IsNaN(x) && !math.IsInf(x, 0) }

// show hands the means to the script before the step is committed. b may be nil.
func (b *buffers) show() {
	if b != nil {
		copy(b.own, b.mean)
	}
}

// keep stands for Reduce in a step that does not average the changes. b may be nil.
func (b *buffers) keep() {
	if b != nil {
		copy(b.mean, b.shared)
	}
}

// Commit adopts the means.
func (b *buffers) Commit() { copy(b.shared, b.mean) }

// Restore does nothing: the script keeps the values from which it repeats a step.
func (b *buffers) Restore() {}

package adapter

import (
	"context"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// This file is the Adapter's side of elastic.Bound. A peer that is bounded sends a scaled copy of its gradients, and
// what else it has learned from the same samples does not count: its metrics, its Rider and its optimizer state.

// scaled holds this peer's gradients times the factor of the Bound. They are a copy, because a step may be reduced
// again with another factor.
type scaled struct {
	is    bool // the factor of this step is not 1
	by    float64
	arena arena // nil on a peer that was never bounded
}

// of scales the gradient of a scalar.
func (s *scaled) of(x float64) float64 {
	switch {
	case !s.is:
		return x
	case s.by == 0:
		return 0
	}
	return s.by * x
}

// squaredNorm returns that of all gradients together. It is valid after collect.
func (gs *gradients) squaredNorm() (sum float64) {
	for i := range gs.each {
		for part := range gs.elements(i) {
			sum += allreduce.SquaredNorm(vectorOf(part))
		}
	}
	return sum
}

// scale sets the factor with which the gradients are sent.
func (gs *gradients) scale(by float64) {
	s := &gs.scaled
	if s.is, s.by = by != 1, by; !s.is {
		return
	}
	if s.arena == nil {
		s.arena = allreduce.Of(make([]float64, gs.bytes/8)).Bytes()
	}
	if by == 0 {
		clear(s.arena)
		return
	}
	for _, p := range gs.slots {
		scale(s.arena.at(p), gs.sumOf(&gs.each[p.param]), by)
	}
}

// withoutBounded returns the weights of a step without the peers that are bounded in it. If there are any, it also
// sets means to those of the other peers; sum returns this peer's sum of a metric.
func (r *reducer) withoutBounded(ctx context.Context, c *allreduce.Comm, w elastic.Weights, sum func(i int) float64, means []float64) (elastic.Weights, error) {
	mine, anyones := r.bound.Bounded()
	if !anyones {
		return w, nil
	}
	sound, n := w, len(means)
	all := make([]float64, n+1) // the sums, and the weight
	if mine {
		sound.Mine = 0
	}
	if all[n] = sound.Mine; sound.Mine > 0 {
		for i := range means {
			all[i] = sum(i)
		}
	}
	if err := c.With(nil).AllReduce(ctx, allreduce.Of(all), allreduce.Sum); err != nil || all[n] == 0 {
		return w, err
	}
	sound.Total = all[n]
	for i := range means {
		means[i] = all[i] / sound.Total
	}
	return sound, nil
}

// firstUnbounded returns the lowest rank that is not bounded in this step, or 0 if all are.
func (r *reducer) firstUnbounded(ctx context.Context, c *allreduce.Comm) (int, error) {
	mine, anyones := r.bound.Bounded()
	if !anyones {
		return 0, nil
	}
	rank := []int64{int64(c.Rank())}
	if mine {
		rank[0] = int64(c.Size())
	}
	err := c.With(nil).AllReduce(ctx, allreduce.Of(rank), allreduce.Min)
	return int(rank[0]) % c.Size(), err
}

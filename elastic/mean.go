package elastic

import (
	"cmp"
	"context"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/allreduce/sparse"
)

// This file implements Mean, which ends a step for programs that keep their gradient in one slice.

// Mean averages a gradient over all peers, and ends the step. The loop adds the gradient of each sample to
// gradient, and calls Mean after each pass.
//
// After the last pass of a step, Mean all-reduces the gradient, calls update with the mean over the samples of all
// peers, and clears gradient. That mean is the same on every peer. In a loop without Shards it is the mean over
// the peers. update is not called if the other peers have completed or restarted the step without this one; see
// [Group.Commit].
func Mean[T float32 | float64](ctx context.Context, g *Group, gradient []T, update func(mean []T) error) error {
	if g.clipper != nil {
		return privateMean(ctx, g, gradient, update)
	}
	if g.Accumulating() {
		return nil
	}

	// Allocate at the first step, and again if the length or type of the gradient changes.
	mean, _ := g.mean.buffer.([]T)
	if len(mean) != len(gradient) {
		mean = make([]T, len(gradient))
		g.mean.buffer = mean
		g.mean.hash = func() uint64 { return allreduce.Of(mean).Hash() }
		g.mean.rows.vector = sparse.Vector{Dense: allreduce.Of(mean)}
		g.mean.rows.vector.Cut(0, len(mean), 0, 0)
	}
	if g.mean.bound == nil {
		g.mean.bound = NewBound(g)
		g.mean.rows.summer = NewSummer(g)
	}

	// reduce runs again if the ring breaks. If the mean has a NaN or an infinity, it sets nonFinite to a message.
	var nonFinite string
	reduce := func(c *allreduce.Comm, w Weights) error {
		err := reduceMean(ctx, g, c, w, mean, gradient)
		nonFinite = ""
		if err == nil && !g.mean.bound.Finite() {
			nonFinite, err = explainNotFinite(ctx, g, c, mean, gradient)
		}
		return err
	}

	// apply runs once, after reduce has succeeded.
	apply := func() error {
		g.mean.bound.Keep()
		g.mean.rows.summer.Keep()
		err := update(mean)
		if err == nil && nonFinite != "" {
			err = Spoiled(g, nonFinite, 0)
		}
		return err
	}

	_, err := g.Commit(ctx, reduce, apply)
	clear(gradient)
	return err
}

// meanState is what Mean keeps from one step to the next. It stays zero if the program does not call Mean.
type meanState struct {
	// buffer receives the mean. It is a slice with the type and length of the gradient.
	buffer any
	// hash returns the hash of buffer, which the peers compare.
	hash func() uint64
	// bound detects a gradient that is far larger than the other peers' gradients.
	bound *Bound
	// rows sums gradients that are mostly zero.
	rows flatRows
}

// reduceMean is one attempt to compute the mean of all peers' gradients into mean. It leaves gradient unchanged,
// so it can be repeated on another ring.
func reduceMean[T float32 | float64](ctx context.Context, g *Group, c *allreduce.Comm, w Weights, mean, gradient []T) error {
	// Weights count full passes, so convert their total to samples. Without Shards it is the number of peers.
	divisor := w.Total
	if state := g.sampler.State; state != nil {
		divisor *= float64(state.Samples.Shard)
	}
	step := compress.Step{Number: g.Steps(), By: 1 / divisor, Whole: w.Whole}

	// Sum the gradients. The factor is 1 unless the Bound already limits this peer's contribution.
	factor := g.mean.bound.Measure(c, w, func() float64 { return allreduce.SquaredNorm(allreduce.Of(gradient)) })
	from := scaled(gradient, factor)
	g.mean.rows.summer.Begin(c, step.Number)
	if err := sumMean(ctx, g, c, step, mean, from); err != nil {
		return err
	}

	// The norms of all peers are known now. If they call for other factors, all peers sum again.
	if factor, again := g.mean.bound.Judge(); again {
		from = scaled(gradient, factor)
		if err := sumMean(ctx, g, c, step, mean, from); err != nil {
			return err
		}
	}

	// Check now and then whether the codec loses too much precision.
	if from, isFloat32 := any(from).([]float32); isFloat32 && g.Choice().Due() {
		return g.Choice().Look(ctx, step, compress.AsMatrix(any(mean).([]float32), from))
	}
	return nil
}

// sumMean sets mean to s.By times the sum of from over all peers. At the same time it exchanges the norms of the
// peers' gradients, for the Bound.
func sumMean[T float32 | float64](ctx context.Context, g *Group, c *allreduce.Comm, s compress.Step, mean, from []T) (err error) {
	// A compression method, such as top-k, runs its own collectives.
	if from, isFloat32 := any(from).([]float32); isFloat32 && g.Method() != nil {
		awaitNorms := g.mean.bound.StartNorms(c)
		err := g.Method().Sum(ctx, c, s, compress.AsMatrix(any(mean).([]float32), from))
		return cmp.Or(err, awaitNorms(ctx))
	}

	// Send only the nonzero rows, if that is faster.
	sum := allreduce.Into{To: allreduce.Of(mean), From: allreduce.Of(from), By: s.By}
	norms := g.mean.bound.Norms()
	summed, err := g.mean.rows.sum(ctx, sum)
	if err != nil {
		return err
	}
	if summed {
		awaitNorms := g.mean.bound.StartNorms(c)
		return awaitNorms(ctx)
	}

	// In shared memory one collective sums both vectors, so the peers synchronize only once.
	if len(norms) > 0 && c.Choice(sum.To) == allreduce.Shared && g.Choice().Exact() {
		return c.SumEach(ctx, []allreduce.Into{sum, norms[0]})
	}

	// Otherwise run ordinary all-reduces. Wait for all of them even after an error, since the communicator uses their
	// memory until they end.
	for _, w := range allreduce.StartWith(c, sum, norms) {
		err = cmp.Or(err, w.Wait(ctx))
	}
	return err
}

// flatRows sums the gradient of Mean by sending only its nonzero rows. The shapes of the tensors are unknown here,
// so a row is a block of fixed length.
type flatRows struct {
	summer *sparse.Summer
	vector sparse.Vector
}

// sum computes the sum s from the nonzero rows of all peers, and returns true. If a dense all-reduce is the better
// choice, it returns false and leaves s.To unchanged.
func (f *flatRows) sum(ctx context.Context, s allreduce.Into) (done bool, err error) {
	f.vector.Take(s.From)
	f.summer.Look(&f.vector)
	if err := f.summer.Sum(ctx, []*sparse.Vector{&f.vector}, s.By); err != nil || !f.vector.ByRows() {
		return false, err
	}

	clear(s.To.Bytes())
	f.vector.Store(s.To)
	return true, nil
}

package elastic

import (
	"cmp"
	"context"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/allreduce/sparse"
)

// This file implements Mean, which ends a step for programs that keep their gradient in one slice.

// Mean is Commit for loops whose gradient is a slice. The loop adds the gradient of each sample to gradient,
// and calls Mean after each pass. After the last pass of a step Mean all-reduces the gradient, calls update
// with the mean over the samples of all peers, which is the same on every peer, and clears gradient. In a
// loop without Shards it is the mean over the peers.
func Mean[T float32 | float64](ctx context.Context, g *Group, gradient []T, update func(mean []T) error) error {
	if g.clipper != nil {
		return privateMean(ctx, g, gradient, update)
	}
	if g.Accumulating() {
		return nil
	}
	mean, _ := g.mean.([]T)
	if len(mean) != len(gradient) {
		mean = make([]T, len(gradient))
		g.mean, g.meanHash = mean, func() uint64 { return allreduce.Of(mean).Hash() }
		g.meanRows.vector = sparse.Vector{Dense: allreduce.Of(mean)}
		g.meanRows.vector.Cut(0, len(mean), 0, 0)
	}
	if g.meanBound == nil {
		g.meanBound, g.meanRows.summer = NewBound(g), NewSummer(g)
	}
	b, spoiled := g.meanBound, "" // a message, if the mean has a NaN or an infinity
	_, err := g.Commit(ctx, func(c *allreduce.Comm, w Weights) error {
		err := reduceMean(ctx, g, c, w, mean, gradient)
		if spoiled = ""; err == nil && !b.Finite() {
			spoiled, err = whoseNotFinite(ctx, g, c, mean, gradient)
		}
		return err
	}, func() error {
		b.Keep()
		g.meanRows.summer.Keep()
		err := update(mean)
		if err == nil && spoiled != "" {
			err = Spoiled(g, spoiled, 0)
		}
		return err
	})
	clear(gradient)
	return err
}

// reduceMean is the reduce function of Mean.
func reduceMean[T float32 | float64](ctx context.Context, g *Group, c *allreduce.Comm, w Weights, mean, gradient []T) error {
	b, n := g.meanBound, w.Total
	if st := g.sampler.State; st != nil {
		n *= float64(st.Samples.Shard)
	}
	s := compress.Step{Number: g.Steps(), By: 1 / n, Whole: w.Whole}
	from := scaled(gradient, b.Measure(c, w, func() float64 { return allreduce.SquaredNorm(allreduce.Of(gradient)) }))
	g.meanRows.summer.Begin(c, s.Number)
	if err := sumMean(ctx, g, c, s, mean, from); err != nil {
		return err
	}
	if by, again := b.Judge(); again {
		from = scaled(gradient, by)
		if err := sumMean(ctx, g, c, s, mean, from); err != nil {
			return err
		}
	}
	if from, single := any(from).([]float32); single && g.Choice().Due() {
		return g.Choice().Look(ctx, s, compress.AsMatrix(any(mean).([]float32), from))
	}
	return nil
}

// sumMean sums a gradient, and at the same time the norms of its Bound.
func sumMean[T float32 | float64](ctx context.Context, g *Group, c *allreduce.Comm, s compress.Step, mean, from []T) (err error) {
	if from, single := any(from).([]float32); single && g.Method() != nil {
		norms := g.meanBound.StartNorms(c)
		return cmp.Or(g.Method().Sum(ctx, c, s, compress.AsMatrix(any(mean).([]float32), from)), norms(ctx))
	}
	sum, norms := allreduce.Into{To: allreduce.Of(mean), From: allreduce.Of(from), By: s.By}, g.meanBound.Norms()
	switch done, err := g.meanRows.sum(ctx, sum); {
	case err != nil:
		return err
	case done:
		return g.meanBound.StartNorms(c)(ctx)
	}
	if len(norms) > 0 && c.Choice(sum.To) == allreduce.Shared && g.Choice().Exact() { // the peers synchronize once
		return c.SumEach(ctx, []allreduce.Into{sum, norms[0]})
	}
	for _, w := range allreduce.StartWith(c, sum, norms) {
		err = cmp.Or(err, w.Wait(ctx)) // all of them: until then the communicator uses their memory
	}
	return err
}

// flatRows sums the gradient of Mean by rows. Its shape is not known, so these are blocks of a fixed length.
type flatRows struct {
	summer *sparse.Summer
	vector sparse.Vector
}

// sum reports whether it has computed the sum. Otherwise an all-reduce is faster.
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

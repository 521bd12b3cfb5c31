package adapter

import (
	"context"
	"errors"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// With elastic.Samples.Private each pass has one sample. Its gradient goes to the elastic.Clipper and is zeroed at once, so
// the reducer never has a gradient without noise. Averages and hyperparameters are not sent: each peer has its own.

// clipPass is closePass for such a pass.
func (a *Adapter) clipPass(c *elastic.Clipper, more bool) error {
	if a.rider != nil && !a.RiderIsConstant {
		return errors.New(a.Who + ": private training does not work with batch norm, because its statistics would be shared without noise: leave those layers out")
	}
	gradient, err := a.gradientVectors()
	if err == nil {
		err = a.reducer.trailer.add()
	}
	if err != nil {
		return err
	}

	c.Add(gradient)
	a.gradients.finish(false)
	a.reducer.endPass()
	if more || a.rounds.outer == nil || a.rounds.group.OwnWeight() == 0 {
		return nil
	}

	if err := c.ReduceAlone(); err != nil {
		return err
	}
	return a.deliverNoisy(c, a.rounds.group.OwnWeight()) // the local step divides by that weight
}

// privateStep is Adapter.step after the last such pass.
func (a *Adapter) privateStep(clipper *elastic.Clipper, zeroes bool, update func() error) error {
	ctx := context.Background()
	r, used := a.reducer, false
	defer func() {
		clipper.Clear()
		r.finish(used && zeroes)
	}()

	var peers int
	var weights elastic.Weights
	var votes []float64
	voter, hasVotes := a.framework.(Voter)
	reduce := func(c *allreduce.Comm, w elastic.Weights) error {
		peers = c.Size()
		weights = w
		if err := clipper.Reduce(ctx); err != nil || !hasVotes {
			return err
		}

		votes = append(votes[:0], voter.Votes()...)
		return c.Plain().With(nil).AllReduce(ctx, allreduce.Of(votes), allreduce.Sum)
	}
	apply := func() error {
		for _, m := range r.trailer.metrics {
			m.last = ownMean(m.sum, weights)
			m.now = m.last
		}
		if hasVotes {
			voter.Counted(votes)
		}

		if err := a.deliverNoisy(clipper, 1); err != nil {
			return err
		}
		err := update()
		used = err == nil
		return err
	}

	counted, err := a.group.Commit(ctx, reduce, apply)
	if err == nil && counted {
		a.passes += weights.Total
		r.stats.add(Stats{}, peers, a.gradients.bytes)
	}
	return err
}

// ownMean divides the sum of a metric over this peer's passes by the number of samples that the peer expects to draw.
func ownMean(sum float64, w elastic.Weights) float64 {
	if w.Mine == 0 {
		return 0
	}
	return sum / w.Mine
}

// reducePrivate is rounds.reduce with a privacy budget. Only the weights are averaged. The Rider is constant.
func (l *rounds) reducePrivate(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	for i, sum := range l.sums {
		l.means[i] = ownMean(sum, w)
	}
	return l.outer.Reduce(ctx, c, w)
}

// deliverNoisy makes the noisy mean, times a factor, the framework's gradient. All its rows have noise.
func (a *Adapter) deliverNoisy(c *elastic.Clipper, factor float64) error {
	gradient, err := a.gradientVectors()
	if err != nil {
		return err
	}

	c.Store(gradient, factor)
	for i := range a.gradients.each {
		a.gradients.each[i].touched.step.Fill()
	}
	return nil
}

// gradientVectors returns the memory of the framework's gradients.
func (a *Adapter) gradientVectors() ([]allreduce.Vector, error) {
	gs := a.gradients
	if err := gs.collect(false); err != nil {
		return nil, err
	}

	vectors := make([]allreduce.Vector, len(gs.each))
	for i := range gs.each {
		vectors[i] = vectorOf(gs.each[i].grad)
	}
	return vectors, nil
}

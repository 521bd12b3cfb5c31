package adapter

import (
	"context"
	"errors"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// With elastic.Samples.Private each pass has one sample. Its gradient goes to the elastic.Clipper and is zeroed at once, so
// the reducer never has a gradient without noise.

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

	peers, passes := 0, 0.0
	reduce := func(c *allreduce.Comm, w elastic.Weights) error {
		peers, passes = c.Size(), w.Total
		if err := clipper.Reduce(ctx); err != nil {
			return err
		}
		r.trailer.pack(a.gradients, w, false)
		return r.trailer.sumApart(ctx, c, nil)
	}
	apply := func() error {
		r.trailer.deliver(a.gradients)
		if err := a.deliverNoisy(clipper, 1); err != nil {
			return err
		}
		err := update()
		used = err == nil
		return err
	}

	counted, err := a.group.Commit(ctx, reduce, apply)
	if err == nil && counted {
		a.passes += passes
		r.stats.add(Stats{}, peers, a.gradients.bytes)
	}
	return err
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

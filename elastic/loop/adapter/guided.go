package adapter

import (
	"context"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// A GuidedRound is for a framework that takes its local steps without the Adapter, and calls Group.Commit itself; see
// elastic.Guide.ChooseRounds. The Outer of the Adapter must exist.
type GuidedRound struct{ l *rounds }

// GuidedRound returns the round in progress.
func (a *Adapter) GuidedRound() GuidedRound { return GuidedRound{&a.rounds} }

// Check undoes this peer's steps if they have made a weight non-finite. Call it before Commit.
func (r GuidedRound) Check() error { return r.l.undoNotFinite() }

// ExpectNoise declares that the framework calls AddNoise in each local step that has samples.
func (r GuidedRound) ExpectNoise() {
	gradient := r.gradient()
	for _, x := range gradient {
		clear(x.Bytes())
	}
	elastic.ClipperOf(r.l.adapter.Of).Add(gradient)
}

// AddNoise is for a local step with a privacy budget. The framework has written the sum of its samples' clipped
// gradients to side 0 of Adapter.Homes, and gets their noisy mean there.
func (r GuidedRound) AddNoise() error {
	clipper, gradient := elastic.ClipperOf(r.l.adapter.Of), r.gradient()
	clipper.Add(gradient)
	if err := clipper.ReduceAlone(); err != nil {
		return err
	}
	clipper.Store(gradient, 1)
	return nil
}

func (r GuidedRound) gradient() []allreduce.Vector {
	a := r.l.adapter
	vectors := make([]allreduce.Vector, len(a.Params))
	for i := range vectors {
		vectors[i] = vectorOf(a.Homes(i)[0])
	}
	return vectors
}

// Reduce is the reduce function for Commit.
func (r GuidedRound) Reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	return r.l.reduce(ctx, c, w)
}

// Apply gives the framework the new global weights and, in a whole round, the optimizer state that all peers get.
func (r GuidedRound) Apply() error { return r.l.apply() }

// ShareOptimizer makes up for a round that was not whole: from now on Save writes the present optimizer state of one
// peer. All peers call it in the apply function of Commit.
func (r GuidedRound) ShareOptimizer(ctx context.Context, c *allreduce.Comm) error {
	if c.Delegates() { // the state follows from this site's samples
		return nil
	}

	l := r.l
	l.nextOptimizer.reset()
	if err := l.shareOptimizer(ctx, c); err != nil {
		return err
	}
	l.optimizer.replace(&l.nextOptimizer)
	return nil
}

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

// Reduce is the reduce function for Commit.
func (r GuidedRound) Reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	return r.l.reduce(ctx, c, w)
}

// Apply gives the framework the new global weights and, in a whole round, the optimizer state that all peers get.
func (r GuidedRound) Apply() error { return r.l.apply() }

// ShareOptimizer makes up for a round that was not whole: from now on Save writes the present optimizer state of one
// peer. All peers call it in the apply function of Commit.
func (r GuidedRound) ShareOptimizer(ctx context.Context, c *allreduce.Comm) error {
	l := r.l
	l.nextOptimizer.reset()
	if err := l.shareOptimizer(ctx, c.Plain()); err != nil {
		return err
	}
	l.optimizer.replace(&l.nextOptimizer)
	return nil
}

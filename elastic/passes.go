package elastic

import (
	"context"
	"errors"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/ring"
)

// passes is the feature (see features.go) for programs that run collectives before Commit: batch norm over
// all peers inside a forward and backward pass (BindPasses), or several models that are updated one after
// another in a step (TakeTurns). If the ring breaks, all peers restart the step.
type passes struct {
	noHooks
	m     *member
	gen   *generation                 // to which comm belongs
	comm  *allreduce.Comm             // for collectives inside passes; nil without BindPasses
	turns func(context.Context) error // see TakeTurns; nil: the program commits each step itself
}

func (p *passes) attach(m *member) feature { p.m = m; return p }

// afterPasses commits the step of a program that has called TakeTurns.
func (p *passes) afterPasses(ctx context.Context) error {
	if p.turns == nil {
		return nil
	}
	return p.turns(ctx)
}

// afterSync opens the communicator for collectives inside passes.
func (p *passes) afterSync(ctx context.Context, gen *generation, _ []status, _ bool) (err error) {
	if !p.m.sampler.Rule.EqualPasses {
		return nil
	}
	p.gen, p.comm = gen, gen.comm
	if n := len(gen.view.Peers); n > 1 {
		ranks := make([]int, n)
		for i := range ranks {
			ranks[i] = i
		}
		p.comm, err = gen.comm.Group(ctx, ranks)
	}
	return err
}

// afterStep waits for the next generation in a loop without Shards. In other loops Shards does that.
func (p *passes) afterStep(ctx context.Context, _ *generation) error {
	if !p.m.sampler.Rule.EqualPasses || p.m.sampler.State != nil {
		return nil
	}
	_, err := p.m.awaitGeneration(ctx)
	return err
}

// awaitBroken waits until the generation's ring is broken too, if the communicator of the passes is.
// Otherwise the pass would run again on the same generation.
func (p *passes) awaitBroken(ctx context.Context, gen *generation) bool {
	if p.gen != gen || p.comm == nil || p.comm.Err() == nil {
		return true
	}
	select {
	case <-gen.comm.Done():
		return true
	case <-ctx.Done():
		return false
	}
}

// BindPasses is for programs that run collectives inside their passes, as batch norm over all peers does. All
// peers call it, before the first Shards or Sync.
//
// From then on all peers take equally many passes in a step; the extra passes of a peer with a smaller part
// have no samples. When the ring breaks, all survivors begin the step anew, also those that had reached
// Commit, which then returns false.
func (g *Group) BindPasses() {
	g.sampler.Rule.EqualPasses, g.sampler.Rule.Restart = true, true
	g.sampler.Parts.EqualPasses()
}

// TakeTurns is for adapters of programs that update several models one after another in a step, with
// collectives on the communicator from Early. commit is called when the loop asks for the samples of the next
// step or ends, and must call Commit. If the ring breaks before that, the adapter calls Again with the error,
// and all peers restart the step.
func TakeTurns(g *Group, commit func(context.Context) error) error {
	if g.sampler.State != nil || g.syncedID != "" {
		return errors.New("elastic: a program must attach all of its models before the first step; with bridge.Join, attach them before the first call of Solver")
	}
	g.sampler.Rule.Restart, g.passes.turns = true, commit
	return nil
}

// CutPasses is for adapters that test whether gradients grow with the number of samples, as the sum in Commit
// requires. Call it before Shards. If Samples has no Shard, so that a peer would make one pass per step, it
// makes two: three quarters of its part, then the rest. This happens only in the first 64 steps of the run, so
// a run that resumes from a checkpoint has the same result. The returned function reports whether the current
// step is cut.
func CutPasses(g *Group) (is func() bool) {
	g.sampler.Rule.Probe = true
	return g.sampler.Next.Probes
}

// errNoPass reports that there is no ring for a pass yet.
var errNoPass = errors.New("elastic: no ring is open for the collectives of this pass")

// ErrNoTurn is for adapters: it is the error to pass to Again if Early returns nothing although the step has no
// passes left.
var ErrNoTurn = errors.Join(errNoPass, ring.ErrBroken)

// Pass returns the communicator for collectives inside the current pass, which is separate from that of
// Commit, and the number of this peer's samples in the pass, or -1 in a loop without Shards. Give its errors,
// and those of the communicator, to Again. Like Early it does not block, and may be called from another
// goroutine than the training one.
func (g *Group) Pass() (c *allreduce.Comm, samples int, err error) {
	gen := g.current()
	switch {
	case !g.sampler.Rule.EqualPasses:
		return nil, 0, errors.New("elastic: Pass was called without an earlier call of BindPasses")
	case gen == nil || !gen.stateSynced || gen.comm.Err() != nil || g.sampler.State != nil && !g.sampler.Next.Taken:
		return nil, 0, ErrNoTurn
	case g.sampler.State == nil:
		return g.passes.comm, -1, nil
	}
	return g.passes.comm, g.sampler.Next.InPass(), nil
}

// Again reports whether to repeat a pass that failed with err, an error from Pass or from a collective inside
// the pass. It is true if a peer was lost; then all peers restart the step, and Again has discarded this
// peer's part of it. Shards continues with the first pass of the reassigned step. In a loop without Shards
// all peers have the same State when Again returns, and the loop may use the same samples again.
func (g *Group) Again(ctx context.Context, err error) bool {
	if gen := g.current(); !g.sampler.Rule.Restart || !retryable(ctx, err) || gen != nil && !g.passes.awaitBroken(ctx, gen) {
		return false
	}
	g.sampler.Next = sampler.Step{}
	if g.sampler.State == nil {
		if err := g.Sync(ctx); err != nil {
			return false
		}
	}
	g.retries++
	return true
}

// LearningRateScale returns the size of a step, or of a local step, as a multiple of Samples.Batch, for an
// optimizer that scales its learning rate by it (the linear rule of Goyal et al., "Accurate, large minibatch
// SGD", 2017). With a constant batch it is 1. With Samples.Scale it is the number of peers among which the
// step was divided: the same on all peers, even if one is lost before the step is committed. The short last
// step of an epoch counts as a full one. Call it in the apply function of Commit, or in the loop over Shards.
//
// Without Shards the program chooses its samples itself: then it is 1, or the number
// of peers if Config.Batch is "scale".
func (g *Group) LearningRateScale() float64 {
	l := &g.sampler
	switch {
	case l.State == nil && g.cfg.Batch == "scale":
		return max(l.Next.Weights.Total, 1)
	case l.State == nil || !l.State.Samples.Scale:
		return 1
	}
	return float64(max(l.State.AssignedTo(), 1))
}

// Dealt is for adapters: it returns the shard itself, so that they can get the Shard from any type that embeds
// one.
func (s Shard) Dealt() Shard { return s }

package elastic

import (
	"context"
	"errors"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"go.uber.org/zap"
)

// This file is one training step. A step has one or more passes, each a forward and backward pass of one
// peer, whose samples come from shards.go. After the last pass the loop calls Commit, which all-reduces
// the gradients, retries on the ring of the next generation (gen: the peers after a change) if the ring
// breaks, applies the result once, and lets the peers exchange reports (reports.go).

// Commit ends a step. It calls reduce with the current communicator. If the ring breaks meanwhile, it calls
// reduce again with the communicator of the surviving peers, until reduce succeeds. Then it calls apply, once.
//
// reduce computes the sum of all peers' contributions divided by w.Total; a peer whose w.Mine is 0
// contributes zeros. Since it may be retried, it must not modify this peer's own gradient, and the State must
// not change before apply. Mean does all this for a gradient in a slice.
//
// Commit returns false when the gradient no longer counts: the other peers have committed the step or
// restarted it, and the State may have been loaded from them. The loop discards the gradient and continues.
// In a loop without Shards, Commit returns ErrDrained when this peer was drained, and ErrOver when the run
// has ended without it; the loop returns these errors to Run.
func (g *Group) Commit(ctx context.Context, reduce func(c *allreduce.Comm, w Weights) error, apply func() error) (bool, error) {
	for _, f := range g.features {
		if err := f.checkProgram(); err != nil {
			return false, err
		}
	}
	if g.sampler.State == nil && g.sampler.HasSets() {
		return false, errors.New("elastic: Commit without Shards, after Group.Sets: a program with a named set must take its samples from Shards")
	}
	g.endPrelude()
	next := &g.sampler.Next
	if g.sampler.State == nil {
		next.Taken = true
	} else if !next.Taken {
		return false, errors.New("elastic: Commit was called with no step in progress: take a shard from Shards first, and call Step once for each; " +
			"models that are updated alternately, as in a GAN, need a call of bridge.Attach each")
	}
	defer g.setPhase(Computing)
	for {
		g.setPhase(Waiting)
		gen, err := g.awaitGeneration(ctx)
		if g.ending.Left() && g.sampler.State != nil {
			*next = sampler.Step{} // so that Shards ends
			return false, nil
		}
		if errors.Is(err, ErrDrained) { // many programs exit at the first error, and never return to Run
			g.disk.writeLast(&g.member, writesFinalCheckpoint(&g.member, err))
		}
		if err != nil {
			return false, err
		}
		if !next.Taken {
			return false, nil
		}
		g.setPhase(Reducing)
		if !next.Assigned {
			*next = sampler.Even(len(gen.view.Peers))
		}
		reduced, err := g.reduce(ctx, gen, reduce)
		if reduced && g.sampler.Void() {
			return false, g.commit(ctx, gen, func() error { return nil })
		}
		if reduced {
			g.keepCodec()
			return true, g.commit(ctx, gen, apply)
		}
		if err == nil || mismatched(ctx, gen, err) {
			continue
		}
		if !retryable(ctx, err) {
			return false, err
		}
		g.retries++
		g.emitRetry(gen, err)
	}
}

func (m *member) emitRetry(gen *generation, why error) {
	m.emit(event.Event{Kind: event.Retried, Epoch: gen.view.Epoch, Steps: m.sampler.Steps, Error: why.Error()})
}

// reduce is one attempt to reduce the step. It returns false without an error if the peers must make their
// states equal first (member.syncState).
func (m *member) reduce(ctx context.Context, gen *generation, reduce func(*allreduce.Comm, Weights) error) (bool, error) {
	comm, err := gen.participants.stepComm(ctx)
	if comm == nil || err != nil {
		return false, err
	}
	began := time.Now()
	for _, f := range m.features {
		if ready, err := f.beforeReduce(ctx, gen); !ready || err != nil {
			return false, err
		}
	}
	if m.sampler.Void() {
		return true, nil
	}
	w, _ := m.sampler.Weights(len(gen.view.Peers))
	if err := reduce(m.replica.choice.On(comm), Weights(w)); err != nil {
		return false, err
	}
	if err := m.replica.choice.Summed(ctx, time.Since(began)); err != nil {
		return false, err
	}
	m.endReduce(gen, began)
	return true, nil
}

// endReduce is called when the sums of an attempt are complete.
func (m *member) endReduce(gen *generation, began time.Time) {
	for _, f := range m.features {
		f.afterReduce(began)
	}
	if time.Since(m.confirmedAt) > confirmTime {
		m.confirmedAt = time.Now()
		m.node().Confirm(gen.view.Epoch)
	}
}

// keepCodec makes final what the codec has held back in the last sums.
func (m *member) keepCodec() {
	if m.replica.choice.Keep(m.sampler.Whole()) { // the codec is to change, and must send its residuals first
		m.sampler.AskWhole()
	}
}

// commit applies a step that was reduced, and counts it.
func (m *member) commit(ctx context.Context, gen *generation, apply func() error) error {
	m.setPhase(Applying)
	m.replica.applying = true
	if err := apply(); err != nil {
		return err
	}
	m.replica.applying = false
	done, epoch, localSteps := m.sampler.Commit()
	e, err := m.emitStep(gen, epoch, done)
	for _, f := range m.features {
		if err == nil {
			err = f.afterApply(gen, e, localSteps)
		}
	}
	if err != nil {
		return err
	}
	for _, f := range m.features {
		if f.postponesEnd(gen) {
			return nil
		}
	}
	return m.endStep(ctx, gen)
}

// endStep saves the State of a committed step if that is due, and lets the peers exchange reports.
func (m *member) endStep(ctx context.Context, gen *generation) error {
	for _, f := range m.features {
		if err := f.afterSettle(gen); err != nil {
			return err
		}
	}
	if gen.writesCheckpoints && m.sampler.Settled() {
		if m.disk.Due(m.sampler.Steps) && !m.disk.isHeld {
			m.checkpoint()
		}
		m.disk.Preallocate(m.mover.DescribedBytes(), m.replica.save)
	}
	m.monitor.Count(gen.view.Epoch, gen.traffic())
	if err := m.exchangeReports(ctx, gen); err != nil {
		return err
	}
	for _, f := range m.features {
		if err := f.afterStep(ctx, gen); err != nil {
			return err
		}
	}
	return nil
}

// checkpoint copies the state, which is then written in the background.
func (m *member) checkpoint() {
	defer m.monitor.Inside("checkpoint", time.Now())
	if err := m.disk.save(m); err != nil {
		m.cfg.Logger.Warn("cannot write a checkpoint", zap.Uint64("steps", m.sampler.Steps), zap.Error(err))
	}
}

// Early lets a program overlap the all-reduce with its backward pass. It returns the arguments that Commit
// would now pass to reduce: the communicator and the weights of the current step. The caller may then start
// the step's collectives before Commit. ok is false if nothing can start yet: more passes follow, or there
// is no open ring whose peers have made their states equal. Then reduce starts all collectives.
//
// Collectives that were started early belong to their communicator. If reduce gets the same communicator,
// they are part of the step: reduce starts the remaining ones and waits for all. If it gets another, the
// generation has changed: the old collectives soon end, with or without an error, their results are void,
// and reduce starts all of them again. So all peers start the same collectives in the same order on every
// communicator, however many each peer starts early.
//
// Early does not block. Another goroutine may call it while the training goroutine waits for that one.
func (g *Group) Early() (c *allreduce.Comm, w Weights, ok bool) {
	if g.sampler.Accumulating() {
		return nil, Weights{}, false
	}
	return g.EarlyRound()
}

// EarlyRound is Early for collectives that need not wait for this peer's last pass, such as those of local
// steps: ok can be true while passes are left.
func (g *Group) EarlyRound() (c *allreduce.Comm, w Weights, ok bool) {
	gen := g.current()
	if gen == nil || !gen.stateSynced || gen.comm.Err() != nil || !gen.participants.complete() {
		return nil, Weights{}, false
	}
	weights, ok := g.sampler.Weights(len(gen.view.Peers))
	for _, f := range g.features {
		if !ok || !f.mayStartEarly(gen) {
			return nil, Weights{}, false
		}
	}
	return g.replica.choice.On(gen.comm), Weights(weights), true
}

package elastic

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/elastic/internal/ending"
	"github.com/ringrun/ringrun/ring"
)

// This file is for loops that cut their own batches, and whose position ringrun therefore does not know.

// SyncUnlessShards is for adapters that do not know yet whether the program will call Shards. It is Group.Sync, unless
// the run or its checkpoints take their samples from Shards. The program may still call Shards, before its first step.
func SyncUnlessShards(ctx context.Context, g *Group) error {
	if theirs := askCommon(ctx, &g.member); theirs != nil && theirs.Samples != (Samples{}) {
		return nil
	}
	if g.mayRestore() && !g.disk.Anew && areAllOfShards(checkpoint.Headers(g.disk.Dir)) {
		// The other initial peers may have no checkpoint, and wait for this one. So it meets them, but restores later.
		g.disk.restored = true
		g.disk.isPostponed = true
	}
	return g.Sync(ctx)
}

func areAllOfShards(headers map[string]checkpoint.Header) bool {
	for _, h := range headers {
		if h.Count == 0 {
			return false
		}
	}
	return len(headers) > 0
}

// CountsOwnSteps is for adapters of programs that count their epochs themselves if they do not call Shards. A new process
// begins that count at 0. So it may continue a run only if it has asked Group.Steps where the run is.
func CountsOwnSteps(g *Group) { g.ownBatches.countsSteps = true }

// CommittedSteps is Group.Steps for adapters. It does not count as the program's question for its position.
func CommittedSteps(g *Group) uint64 { return g.sampler.Steps }

// ownBatches is the feature (see features.go) for such programs.
type ownBatches struct {
	noHooks
	m           *member
	countsSteps bool
	hasSynced   bool

	// lacksPosition is set if this process has got the state of a later step, until its first step has been checked.
	lacksPosition bool
	isNewcomer    bool // that state came from another peer
}

func (o *ownBatches) attach(m *member) feature {
	o.m = m
	return o
}

const ownBatchesAdvice = "take the position from Group.Steps, or the batches from Ring.Batches or Group.Shards"

func (o *ownBatches) checkProgram() error {
	m := o.m
	if m.disk.isPostponed {
		return incompatible{fmt.Errorf("elastic: the checkpoints in %s are of a run that took its samples from ringrun, but this program cuts its own batches: use another checkpoint directory, or -checkpoint-anew", m.disk.Dir)}
	}
	return nil
}

func (o *ownBatches) afterSync(_ context.Context, _ *generation, _ []status, loaded bool) error {
	if !o.hasSynced {
		o.hasSynced = true
		o.lacksPosition = o.countsSteps && o.m.sampler.Steps > 0
		o.isNewcomer = loaded
		o.m.stepsWereRead.Store(false) // so far Group.Steps has returned 0
	}
	return nil
}

// beforeReduce keeps the gradients of a loop that has begun again out of the run. The other peers can go on without a
// newcomer, but a resumed run has to fail.
func (o *ownBatches) beforeReduce(context.Context, *generation) (bool, error) {
	m := o.m
	if !o.lacksPosition || m.sampler.State != nil || m.stepsWereRead.Load() {
		o.lacksPosition = false
		return true, nil
	}

	cause := fmt.Sprintf("the run is at step %d, but this loop cuts its own batches, and would begin at its first epoch again: %s", m.sampler.Steps, ownBatchesAdvice)
	if !o.isNewcomer {
		return false, incompatible{errors.New("elastic: " + cause)}
	}
	m.cfg.Logger.Warn("this peer leaves, because " + cause)
	return false, o.leave(cause)
}

// beforePlan ends the loops of newcomers when those of all earlier peers have ended; see settleMismatch. They may have
// read Group.Steps only to print it. A newcomer with other numeric options may be meant to train for longer, and goes on.
func (o *ownBatches) beforePlan(gen *generation, all []status) error {
	first := slices.IndexFunc(all, func(s status) bool { return s.Stopped && !s.guest })
	if !o.countsSteps || o.m.sampler.State != nil || first < 0 || !slices.ContainsFunc(all, func(s status) bool { return s.Clash != "" }) {
		return nil
	}

	ended := all[first]
	training := slices.DeleteFunc(slices.Clone(all), func(s status) bool { return s.Stopped })
	mayGoOn := func(s status) bool {
		return (s.WasShared && s.Joined <= ended.Joined) || !slices.Equal(s.Told, ended.Told)
	}
	if len(training) == 0 || slices.ContainsFunc(training, mayGoOn) {
		return nil
	}

	o.m.mismatch.Store(nil)
	if all[gen.rank].Stopped {
		return fmt.Errorf("%w: the loop of a newcomer is to end", ring.ErrBroken)
	}
	return o.leave(fmt.Sprintf("the loops of the earlier peers have ended after step %d, and this one, which cuts its own batches, had begun at its first epoch again: %s", ended.Steps, ownBatchesAdvice))
}

// leave takes this peer out of the run as if it were drained.
func (o *ownBatches) leave(cause string) error {
	o.m.ending.Leave(ending.Drained)
	o.m.drain()
	o.m.node().Retire()
	return fmt.Errorf("%w: %s", ErrDrained, cause)
}

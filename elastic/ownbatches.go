package elastic

import (
	"context"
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

// CountsOwnSteps is for adapters of programs that count their epochs themselves if they do not call Shards. A newcomer's
// count begins at 0. So the run ends with the loops of the peers that came first, and Commit returns ErrDrained on the others.
func CountsOwnSteps(g *Group) { g.ownBatches.countsSteps = true }

// ownBatches is the feature (see features.go) for such programs.
type ownBatches struct {
	noHooks
	m           *member
	countsSteps bool
	hasSynced   bool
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

func (o *ownBatches) afterSync(context.Context, *generation, []status, bool) error {
	m := o.m
	if !o.countsSteps || o.hasSynced || m.sampler.State != nil {
		return nil
	}

	o.hasSynced = true
	if steps := m.sampler.Steps; steps > 0 {
		m.cfg.Logger.Warn(fmt.Sprintf("this peer begins after step %d, but its loop cuts its own batches. If that loop has begun at its first epoch again, it repeats samples, and a resumed run takes too many steps: %s", steps, ownBatchesAdvice))
	}
	return nil
}

// beforePlan ends the loops of newcomers when those of all earlier peers have ended; see settleMismatch. A newcomer
// with other numeric options may be meant to train for longer, and goes on.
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
	o.m.ending.Leave(ending.Drained)
	o.m.drain()
	o.m.node().Retire()
	return fmt.Errorf("%w: the loops of the earlier peers have ended after step %d, and this one, which cuts its own batches, had begun at its first epoch again: %s", ErrDrained, ended.Steps, ownBatchesAdvice)
}

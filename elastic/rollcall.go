package elastic

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
)

// rollCall is the feature (see features.go) for steps whose samples are settled only when the peers have computed them.
// Before the sum, one small all-reduce tells all peers which sets have samples, and where the streams have ended.
//
// With masks or a privacy budget, they then drop the step if it has too few sets, or if any peer has sent its input for this step before:
// a sum with a site, minus the same sum without it, is that site's input. A peer that dies while the others compute
// costs no step, since the roll call fails before any input is sent.
type rollCall struct {
	noHooks
	m *member
}

func (r *rollCall) attach(m *member) feature {
	r.m = m
	return r
}

func (r *rollCall) isNeeded(gen *generation) bool {
	st := r.m.sampler.State
	return st != nil && (st.Layout().Streams() || gen.demand.Least > 0 || r.m.sealed.hasBudget)
}

func (r *rollCall) fillStatus(_ *generation, s *status) { s.SpentStep = r.m.spentStep }

func (r *rollCall) readStatuses(_ *generation, all []status, _ plan) error {
	for _, s := range all {
		r.m.spentStep = max(r.m.spentStep, s.SpentStep)
	}
	return nil
}

// attend refuses programs that sum before Commit, and so before the roll call.
func (r *rollCall) attend(_ context.Context, gen *generation, _ []status) error {
	if r.isNeeded(gen) && r.m.sampler.Rule.Restart {
		return incompatible{errors.New("elastic: SyncBatchNorm and models that are updated in turns do not work with streams or private training: use one model, without SyncBatchNorm")}
	}
	return nil
}

func (r *rollCall) mayStartEarly(gen *generation) bool { return !r.isNeeded(gen) }

func (r *rollCall) beforeReduce(ctx context.Context, gen *generation) (bool, error) {
	if !r.isNeeded(gen) {
		return true, nil
	}

	s := &r.m.sampler
	layout := s.State.Layout()
	words := make([]int64, 2*len(layout))
	ends, contributes := words[:len(layout)], words[len(layout):]
	if own := layout.Index(s.Local.Name); own >= 0 {
		ends[own] = int64(s.StreamEnd())
		if s.Contributes() {
			contributes[own] = 1
		}
	}
	if err := gen.comm.AllReduce(ctx, allreduce.Of(words), allreduce.Max); err != nil {
		return false, err
	}

	if layout.Streams() {
		s.TakeEnds(ends, gen.rank)
	}

	sets := 0
	for _, has := range contributes {
		if has > 0 {
			sets++
		}
	}
	if sets < gen.leastSets || r.m.spentStep == s.Steps+1 {
		s.Drop()
	}
	if sets < gen.leastSets && gen.demand.AllSets && layout.Streams() {
		err := checkStreams(layout.In(s.State.Epoch), ends, contributes)
		if err != nil {
			lastBarrier(ctx, gen.comm)
			r.m.replica.intact = true
			return false, incompatible{err}
		}
	}
	return true, nil
}

// checkStreams returns an error if a stream goes on beyond a step in which another has no samples left. Without it all
// further samples of that epoch would be missed, and not only those of a short last step.
func checkStreams(layout sampler.Layout, ends, contributes []int64) error {
	var ended, longer []string
	for k, set := range layout {
		switch {
		case ends[k] > 0 && contributes[k] == 0:
			ended = append(ended, set.Name)
		case ends[k] == 0 && contributes[k] > 0:
			longer = append(longer, set.Name)
		}
	}
	if len(ended) == 0 || len(longer) == 0 {
		return nil
	}

	const obstacle = "needs samples of every stream in each step, but %s has ended before %s: give the streams one length, " +
		"as by repeating the shorter ones, or use sets of a known size"
	return refuseOpenSums(fmt.Sprintf(obstacle, nameSets(ended), nameSets(longer)), nil)
}

package elastic

import (
	"context"
	"errors"

	"github.com/ringrun/ringrun/allreduce"
)

// rollCall is the feature (see features.go) for steps whose samples are known only when the peers have computed them.
// Before the sum, one small all-reduce tells all peers where the streams have ended.
type rollCall struct {
	noHooks
	m *member
}

func (r *rollCall) attach(m *member) feature {
	r.m = m
	return r
}

func (r *rollCall) isNeeded() bool {
	st := r.m.sampler.State
	return st != nil && st.Layout().Streams()
}

// attend refuses programs that sum before Commit, and so before the roll call.
func (r *rollCall) attend(context.Context, *generation, []status) error {
	if r.isNeeded() && r.m.sampler.Rule.Restart {
		return incompatible{errors.New("elastic: SyncBatchNorm and nets that step in turns do not work with streams: use one net, with plain batch norm")}
	}
	return nil
}

func (r *rollCall) mayStartEarly(*generation) bool { return !r.isNeeded() }

func (r *rollCall) beforeReduce(ctx context.Context, gen *generation) (bool, error) {
	if !r.isNeeded() {
		return true, nil
	}

	s := &r.m.sampler
	layout := s.State.Layout()
	ends := make([]int64, len(layout))
	if own := layout.Index(s.Local.Name); own >= 0 {
		ends[own] = int64(s.StreamEnd())
	}
	if err := gen.comm.AllReduce(ctx, allreduce.Of(ends), allreduce.Max); err != nil {
		return false, err
	}

	s.TakeEnds(ends, gen.rank)
	return true, nil
}

package elastic

import (
	"cmp"
	"context"
	"io"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/ending"
)

// This file extends a Guide for programs that keep their position in their State. Such a program takes its steps in
// calls of an iterator, usually one for each epoch. Between two calls it may change the State, and not alike on all
// peers: it may add randomly initialized weights. All peers then get the State of one, and none counts as diverged.
//
//	FollowCalls ─▶ Enter ─▶ steps ─▶ EndEpoch ─▶ Begin ─▶ EndCall ─▶ the program's own code ─▶ BeginCall
//	                          ▲                                                                    │
//	                          └────────────────────────────────────────────────────────────────────┘

// FollowCalls is called before Enter. position returns the number of the call that the saved State belongs to, and the
// call in which a newcomer should Enter, which it learns from CurrentCall.
//
// The shares of Begin suit the largest step so far. All peers restart an interrupted step: Group.Commit returns false.
// The program may go on changing the State after Commit, so a step's checkpoint waits for the next Begin or EndEpoch.
func (d Guide) FollowCalls(position func() (call, admitIn int)) {
	d.g.guiding.position = position
	d.g.guiding.unsettled = true
	d.g.writesAfterCommit = true
	d.g.sampler.Rule.Restart = true
	d.g.sampler.Rule.LearnsBatch = true
}

// postponesEnd leaves the end of a committed step to endPostponed.
func (d *guiding) postponesEnd(gen *generation) bool {
	if d.position == nil {
		return false
	}
	d.unended = gen
	return true
}

func (d *guiding) endPostponed(ctx context.Context) error {
	gen := d.unended
	if gen == nil {
		return nil
	}

	d.unended = nil
	defer d.m.setPhase(d.m.setPhase(Applying))
	return d.m.endStep(ctx, gen)
}

// MeetAtCheckpoint is Meet for a program that must know where its run begins before it builds its model. Each peer calls
// summarize with the saved State of its most advanced checkpoint, of any model. A peer without one passes nil, and the
// number of peers. All get the summary of the peer that is furthest.
func (d Guide) MeetAtCheckpoint(ctx context.Context, summarize func(state io.Reader, peers int) ([]byte, error)) (summary []byte, met bool, err error) {
	type offer struct {
		Begun   string
		Steps   uint64
		Summary []byte
	}

	anyModel := func([]byte) error { return nil }
	header, found := peekCheckpoint(d.g, anyModel, func(state io.Reader) (err error) {
		summary, err = summarize(state, 0)
		return err
	})

	for {
		if met, err := d.Meet(ctx); !met {
			return nil, false, err
		}
		comm := d.Comm()
		if comm == nil {
			continue
		}

		if !found {
			if summary, err = summarize(nil, comm.Size()); err != nil {
				return nil, false, err
			}
		}
		all, err := gatherJSON(ctx, comm, offer{header.Begun, header.Steps, summary})
		if err != nil && comm.Err() != nil && ctx.Err() == nil {
			continue
		}
		if err != nil {
			return nil, false, err
		}

		furthest := slices.MaxFunc(all, func(a, b offer) int {
			return cmp.Or(cmp.Compare(a.Begun, b.Begun), cmp.Compare(a.Steps, b.Steps))
		})
		return furthest.Summary, true, nil
	}
}

// BeginCall compares the States of the peers. If they differ, the next Begin makes them equal. A peer that has already
// loaded a State of this call must not call it.
func (d Guide) BeginCall(ctx context.Context) error {
	g := d.g
	_, g.admitIn = g.guiding.position()
	publishCall(&g.member)
	for _, f := range g.features {
		if err := f.beforeCall(ctx); err != nil {
			return err
		}
	}

	comm := d.Comm()
	if comm == nil || comm.Size() == 1 {
		return nil
	}
	gen := g.current()

	hash := xxhash.New()
	if err := g.replica.save(hash); err != nil {
		return err
	}

	// The maximum of the inverted hashes gives their minimum.
	defer g.setPhase(g.setPhase(Waiting))
	extremes := []uint64{hash.Sum64(), ^hash.Sum64()}
	err := comm.AllReduce(ctx, allreduce.Of(extremes), allreduce.Max)
	if retryable(ctx, err) || mismatched(ctx, gen, err) { // the next generation compares the states anyway
		return nil
	}
	if err == nil && extremes[0] != ^extremes[1] {
		gen.stateSynced = false
	}
	return err
}

// EndCall allows the States of the peers to differ until the next step is committed.
func (d Guide) EndCall() { d.g.guiding.unsettled = true }

// LeftAlone reports, after Run has returned, whether this peer's program ended while other peers were still training.
func (d Guide) LeftAlone() bool { return d.g.ending.Phase() == ending.Alone }

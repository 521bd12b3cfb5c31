package elastic

import (
	"context"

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
func (d Guide) FollowCalls(position func() (call, admitIn int)) {
	d.g.guiding.position = position
	d.g.guiding.unsettled = true
	d.g.sampler.Rule.Restart = true
	d.g.sampler.Rule.LearnsBatch = true
}

// BeginCall compares the States of the peers. If they differ, the next Begin makes them equal. A peer that has already
// loaded a State of this call must not call it.
func (d Guide) BeginCall(ctx context.Context) error {
	g := d.g
	_, g.admitIn = g.guiding.position()
	publishCall(&g.member)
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

package elastic

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/transfer"
)

// This file decides, from the statuses of all peers (status.go), which peer has the group's state and which peers
// must receive it.

// A plan specifies who receives whose state. Every peer computes the same plan from the statuses.
type plan struct {
	transfer.Plan
	KeepsGradient []bool // ranks whose gradient counts
}

// decide chooses the peer whose state is the group's. Among the peers that have a state, it is the one that is
// furthest; then one of the owner's; then one that the group has shared; then the one that most peers have; then that of
// the senior peer; then that of the lowest rank.
func decide(all []status) (plan, error) {
	source := -1
	votes := votes(all)
	for r, s := range all {
		if !s.HasState {
			continue
		}
		if source < 0 {
			source = r
		}
		t := &all[source]
		order := cmp.Or(s.compareProgress(t), s.compareOwner(&t.seniority), s.compareShared(t), votes[s.Sum]-votes[t.Sum])
		if order > 0 || (order == 0 && s.Sum != t.Sum && s.outranks(&t.seniority)) {
			source = r
		}
	}
	if source < 0 {
		return plan{}, fmt.Errorf("elastic: nobody is left that has the state of this run (%s all joined later)", names(all))
	}
	for r, s := range all {
		// A peer that was excluded after it had ended a call of Shards with the group still has the group's state.
		if s.Steps > 0 && s.Steps == all[source].Steps && s.compareProgress(&all[source]) > 0 {
			source = r
		}
	}
	source = seniorSource(all, source)
	p := plan{Plan: transfer.Plan{
		Source: source, Needs: make([]bool, len(all)), Sum: all[source].Sum, Bytes: all[source].Bytes,
	}, KeepsGradient: make([]bool, len(all))}
	for r, s := range all {
		p.ViaRing = p.ViaRing || s.ViaRing
		p.Needs[r] = s.Steps != all[source].Steps || s.Sum != all[source].Sum
		p.KeepsGradient[r] = s.HasGradient && s.HasState && !p.Needs[r]
	}
	return p, nil
}

// seniorSource corrects a source that has only the most votes. These decide if they are a majority, and the programs were
// to keep their states equal. Otherwise newcomers that are wrong in the same way would displace the earlier peers.
func seniorSource(all []status, source int) int {
	chosen := all[source]
	isAsFar := func(s status) bool { return s.WasShared && s.compareProgress(&chosen) == 0 }
	if !chosen.WasShared {
		return source
	}
	if chosen.Unsettled {
		v := standingsOf(all, 0).judge(kindsOf(all, isAsFar, func(a, b status) bool { return a.Sum == b.Sum }))
		if slices.Contains(v.leavers, source) {
			return v.prevailing
		}
		return source
	}

	senior := source
	lead := 0
	for rank, s := range all {
		if !isAsFar(s) {
			continue
		}
		if s.outranks(&all[senior].seniority) {
			senior = rank
		}
		if s.Sum == chosen.Sum {
			lead++
		} else {
			lead--
		}
	}
	if lead > 0 {
		return source
	}
	return senior
}

// anyNeeds reports whether any peer needs the state.
func (p plan) anyNeeds() bool { return slices.Contains(p.Needs, true) }

// ofLatestTraining returns the statuses with 0 steps for all peers but those of the latest Checkpoint.Anew.
// A peer that resumes from its own folder may have an older training, with more steps.
func ofLatestTraining(all []status) []status {
	last := ""
	for _, s := range all {
		if s.HasState && s.Steps > 0 {
			last = max(last, s.Begun)
		}
	}
	all = slices.Clone(all)
	for i, s := range all {
		if s.Steps > 0 && s.Begun != last {
			all[i].Steps, all[i].HasGradient = 0, false
		}
	}
	return all
}

// votes counts the peers that have each state. If some peers are verified, only these count: newcomers may
// all be wrong in the same way.
func votes(all []status) map[uint64]int {
	n := make(map[uint64]int)
	proven := slices.ContainsFunc(all, func(s status) bool { return s.HasState && s.Steps > 0 && s.Verified })
	for _, s := range all {
		if s.HasState && s.Steps > 0 && (s.Verified || !proven) {
			n[s.Sum]++
		}
	}
	return n
}

// compareOwner returns 1 if s is the owner's peer and t a guest's, -1 for the opposite, and else 0.
func (s *seniority) compareOwner(t *seniority) int {
	switch {
	case s.guest == t.guest:
		return 0
	case t.guest:
		return 1
	}
	return -1
}

// outranks reports whether s is trusted more than t: it is the owner's, or else verified, or else joined earlier.
func (s *seniority) outranks(t *seniority) bool {
	if order := s.compareOwner(t); order != 0 {
		return order > 0
	}
	return s.Verified && !t.Verified || s.Verified == t.Verified && s.Joined < t.Joined
}

// samplerPeers returns what the sampler must know of each peer.
func (p plan) samplerPeers(all []status) []sampler.Peer {
	peers := make([]sampler.Peer, len(all))
	for r, s := range all {
		peers[r] = sampler.Peer{HasGradient: p.KeepsGradient[r], Positions: s.Positions, AssignedTo: s.AssignedTo, SplitsShards: s.SplitsShards, ShardTime: s.ShardTime}
	}
	return peers
}

// checkResume fails if another run uses a peer's checkpoint folder, or if the peers would begin from scratch
// although there are checkpoints.
func checkResume(all []status) error {
	why, steps := "", uint64(0)
	for _, s := range all {
		steps = max(steps, s.Steps)
		if !s.HasState || s.guest {
			continue
		}
		if s.Taken != "" {
			return incompatible{errors.New(s.Taken)}
		}
		why = cmp.Or(why, s.Refused)
	}
	if why == "" || steps > 0 {
		return nil
	}
	return incompatible{fmt.Errorf("elastic: there are checkpoints, and none can be used: %s. Start the run with its original options, use another checkpoint directory, or start from scratch (ringrun -checkpoint-anew)", why)}
}

func names(all []status) string {
	ids := make([]string, len(all))
	for i, s := range all {
		ids[i] = s.ID
	}
	return strings.Join(ids, ", ")
}

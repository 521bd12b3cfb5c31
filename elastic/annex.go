package elastic

import (
	"context"
	"errors"
	"slices"
)

// annexing is the feature (see features.go) that hands the annex of an Annexed state to the peers that lack it.
type annexing struct {
	noHooks
	m     *member
	stale bool // this peer has loaded a state, and not yet the annex that belongs to it
}

func (a *annexing) attach(m *member) feature {
	a.m = m
	return a
}

func (a *annexing) fillStatus(_ *generation, s *status) { s.StaleAnnex = a.stale }

// afterTransfer sends the annex of one peer to the newcomers, and to the peers that have received the state.
func (a *annexing) afterTransfer(ctx context.Context, gen *generation, all []status, p plan) error {
	state, annexed := a.m.replica.state.(Annexed)
	if !annexed {
		return nil
	}

	source := annexSource(all, p)
	if source < 0 {
		return errors.New("elastic: the last peer that had the whole state of this run has died while it was sending it")
	}
	needs := make([]bool, len(all))
	for rank, s := range all {
		needs[rank] = rank != source && (p.Needs[rank] || s.StaleAnnex || !s.WasShared)
	}
	if !slices.Contains(needs, true) {
		return nil
	}
	a.stale = a.stale || p.Needs[gen.rank]

	var annex []byte
	if gen.rank == source {
		var err error
		if annex, err = state.SaveAnnex(); err != nil {
			return err
		}
	}
	blobs, err := gen.comm.Gather(ctx, annex)
	if err != nil || !needs[gen.rank] {
		return err
	}

	a.stale = false
	return state.LoadAnnex(blobs[source])
}

// annexSource returns the rank whose annex counts, or -1 if no peer has one. The owner's peers come before guests.
func annexSource(all []status, p plan) int {
	source := -1
	for rank, s := range all {
		if p.Needs[rank] || s.StaleAnnex || (!s.HasState && rank != p.Source) {
			continue
		}
		if source < 0 || s.outranks(&all[source].seniority) {
			source = rank
		}
	}
	return source
}

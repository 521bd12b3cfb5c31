package elastic

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
)

// This file finds the peers to blame for a clash: a ring that broke because they called different collectives. The error of
// the communicator names only two neighbours. So in the next generation each peer's status has its own call.

const (
	// guidedClashes is the number of clashes in one attempt at a step after which programs with a Guide are judged. They
	// recover from single ones, as when one peer has skipped a batch.
	guidedClashes = 3
	// maxClashes limits the repetitions of a step for the sake of peers that had not reached the collective.
	maxClashes = 6
)

// clashes is what a peer remembers of the clashes in one attempt at a step.
type clashes struct {
	// count is the number of clashes since the peer has committed so many steps.
	count int
	steps uint64
	// complaint is the argument of Guide.Insist.
	complaint string
}

// describe adds a clash to this peer's status. why is the error of the communicator.
func (c *clashes) describe(why error, s *status) {
	if c.steps != s.Steps {
		c.steps = s.Steps
		c.count = 0
	}
	c.count++

	s.Clash = why.Error()
	s.Clashes = c.count
	s.Complaint = c.complaint
	var mismatch interface{ OwnCall() string }
	if errors.As(why, &mismatch) {
		s.Called = mismatch.OwnCall()
	}
}

// judgeComplaints returns this peer's error if some peers have called Guide.Insist, and otherwise nil.
func (m *member) judgeComplaints(all []status) error {
	m.clashes.complaint = ""
	first := slices.IndexFunc(all, func(s status) bool { return s.Complaint != "" })
	if first < 0 {
		return nil
	}

	complaint := errors.New(all[first].Complaint)
	wasInStep := func(s status) bool { return s.WasShared }
	v := m.standings.judge(kindsOf(all, wasInStep, func(a, b status) bool { return (a.Complaint == "") == (b.Complaint == "") }))
	switch {
	case v.prevailing < 0:
		return incompatible{complaint}
	case len(v.leavers) == 0: // the others have left already
		return nil
	}
	return m.enforce(v, func(int) error { return complaint })
}

// judgeCalls returns this peer's error after a clash between peers that are all training, or nil if they repeat the step.
// isSettled is false if their calls do not show which peers must leave.
func (m *member) judgeCalls(all []status) (isSettled bool, err error) {
	count := 0
	calls := make([]string, len(all))
	for rank, s := range all {
		count = max(count, s.Clashes)
		calls[rank] = s.Called
	}
	isGuided := all[m.standings.rank].Guided
	if isGuided && count < guidedClashes {
		return true, nil
	}

	kinds := kindsOfTexts(calls)
	for rank, s := range all {
		if s.Called == "" && s.HasState {
			kinds[rank] = undecided
		}
	}

	v := m.standings.judge(kinds)
	if len(v.leavers) == 0 {
		// The culprit may have left already, or the ring broke before some peer had made its call.
		mayRepeat := v.prevailing >= 0 || slices.Contains(kinds, undecided)
		return isGuided || (mayRepeat && count < maxClashes), nil
	}

	right := all[v.prevailing]
	return true, m.enforce(v, func(rank int) error {
		return fmt.Errorf("%w after step %d: %s requested %s, %s requested %s", allreduce.ErrMismatch, right.Steps, all[rank].ID, all[rank].Called, right.ID, right.Called)
	})
}

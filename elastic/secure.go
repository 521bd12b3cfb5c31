package elastic

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/ring"
)

// secureSum is the feature (see features.go) that protects named sets; consent.go decides when. Whenever the peers have made
// their states equal they exchange new keys, and from then on the reduce function of Commit gets a communicator that masks its
// sums and refuses everything else. Package secure has the protocol. The roll call (rollcall.go) drops a step that has too few
// sets, or whose inputs were in a sum before, and confidential.go closes the other ways out of a site.
type secureSum struct {
	noHooks
	m *member

	// met is the demand of the earlier views. It outlasts the sites that made it: an open sum without them, subtracted from a
	// masked one, would reveal their gradients.
	met       demand
	hasWarned bool
}

func (s *secureSum) attach(m *member) feature {
	s.m = m
	m.replica.hasOwnData = m.cfg.Secure > 0
	return s
}

var errNoSet = errors.New("elastic: -secure counts named sets, and this program names none: take the samples from Shards with Samples.Set, or from replica.batches(loader, set=…)")

func (s *secureSum) checkSamples(samples *Samples) error {
	s.m.declareSet(*samples)
	if samples.Set == "" && s.m.cfg.Secure > 0 {
		return errNoSet
	}
	return nil
}

func (s *secureSum) checkProgram() error {
	if s.m.sampler.State == nil && s.m.cfg.Secure > 0 {
		return incompatible{errNoSet}
	}
	return nil
}

func (s *secureSum) mayStartEarly(gen *generation) bool { return gen.masks == nil }

func (s *secureSum) fillStatus(_ *generation, mine *status) {
	mine.Secure, mine.Demand = s.m.cfg.Secure, s.met
	mine.HasOwnData = s.m.cfg.expectsSet || s.m.replica.keepsData()
	if mine.Holding != nil {
		mine.Holding.Obstacle = s.obstacle()
	}
}

// obstacle returns what keeps this peer from masking its sums, for refuseOpenSums, or "".
func (s *secureSum) obstacle() string {
	switch {
	case s.m.sampler.Rule.Restart:
		return "does not work with SyncBatchNorm, or with models that are updated in turns: use one model, without SyncBatchNorm"
	case s.m.sealed.hasSentUnnamedSum:
		return "comes too late for an earlier Sum without Samples.Set, whose results were sent unmasked: name the set in that Sum, or call Group.Sets before it"
	}
	return s.m.cfg.conflictWithMasks()
}

// beforePlan settles the demand. A newcomer that is refused here has not received the state.
func (s *secureSum) beforePlan(gen *generation, all []status) (err error) {
	if gen.demand, err = demandOf(all); err == nil {
		return nil
	}

	if culprit := latecomerOf(all); culprit >= 0 && culprit != gen.rank {
		s.m.monitor.Warn(fmt.Sprintf("%s is not admitted: %v", all[culprit].ID, err))
		return fmt.Errorf("%w: %w", ring.ErrBroken, err)
	}
	return incompatible{err}
}

// attend exchanges keys.
func (s *secureSum) attend(ctx context.Context, gen *generation, _ []status) (err error) {
	if gen.demand.Least == 0 {
		return nil
	}

	// A peer that gave the sites different models could tell their gradients apart in the sum (Pasquini et al., 2022).
	if gen.masks, err = exchangeKeys(ctx, s.m, gen, s.m.replica.save); err != nil {
		return err
	}
	gen.participants = everybody{s.m.maskedComm(gen)}

	if s.m.sampler.HasSets() {
		s.met = gen.demand
	}
	s.countLeast(gen)
	return nil
}

// afterApply counts a late set from the epoch in which it takes part.
func (s *secureSum) afterApply(gen *generation, _ *event.Event, _ int) error {
	if gen.masks != nil {
		s.countLeast(gen)
	}
	return nil
}

func (s *secureSum) countLeast(gen *generation) {
	var layout sampler.Layout
	if st := s.m.sampler.State; st != nil {
		layout = st.Layout().In(st.Epoch)
	} else {
		layout = layoutOf(s.m.monitor.knownSets())
	}

	gen.leastSets = gen.demand.setsOf(layout)
	s.m.monitor.leastSets.Store(int64(gen.leastSets))

	if len(layout) > gen.leastSets && !s.hasWarned && !s.m.sampler.IsPrivate() {
		s.hasWarned = true
		s.m.warnOfSets(fmt.Sprintf("-secure %d with %d sets: if the run continues after losing a set, the sums before and after reveal much of that set's gradient", gen.leastSets, len(layout)))
	}
}

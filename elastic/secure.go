package elastic

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/secure"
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
	met demand
	// hasSentUnnamedSum is set if a Sum was divided among the peers before the program named its set.
	hasSentUnnamedSum bool
	hasWarned         bool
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
	if mine.Holding != nil {
		mine.Holding.Obstacle = s.obstacle()
	}
}

// obstacle returns what keeps this peer from masking its sums, for refuseOpenSums, or "".
func (s *secureSum) obstacle() string {
	switch {
	case s.m.sampler.Rule.Restart:
		return "does not work with SyncBatchNorm, or with models that are updated in turns: use one model, without SyncBatchNorm"
	case s.hasSentUnnamedSum:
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

// latecomerOf returns the rank of a peer without which a run that has trained may go on as before, or -1. That is a
// newcomer, and if possible one that brings another set.
func latecomerOf(all []status) int {
	if !slices.ContainsFunc(all, func(s status) bool { return s.WasShared && s.Steps > 0 }) {
		return -1
	}

	bringsSet := func(s status) bool {
		return !slices.ContainsFunc(all, func(t status) bool { return t.WasShared && t.Holding.Name == s.Holding.Name })
	}
	if rank := slices.IndexFunc(all, bringsSet); rank >= 0 {
		return rank
	}
	return slices.IndexFunc(all, func(s status) bool { return !s.WasShared })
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
	layout := s.m.namedSets.joined
	if st := s.m.sampler.State; st != nil {
		layout = st.Layout().In(st.Epoch)
	}
	gen.leastSets = gen.demand.setsOf(layout)
	s.m.monitor.leastSets.Store(int64(gen.leastSets))
}

// A keyOffer is the public key of a peer for one view, and its signature.
type keyOffer struct{ Key, Signature []byte }

// exchangeKeys returns masks that cancel only among peers for which common writes the same bytes.
func exchangeKeys(ctx context.Context, m *member, gen *generation, common func(io.Writer) error) (*secure.Masks, error) {
	key, err := secure.NewKey()
	if err != nil {
		return nil, err
	}

	node := m.node()
	view := fmt.Appendf(nil, "secure sum %q %d %q ", gen.view.Group, gen.view.Epoch, ids(gen.view))
	offers, err := gatherJSON(ctx, gen.comm, keyOffer{key.Public(), node.Sign(slices.Concat(view, key.Public()))})
	if err != nil {
		return nil, err
	}

	publics := make([][]byte, len(offers))
	for rank, o := range offers {
		id := gen.view.Peers[rank].ID
		if !node.SignedBy(id, slices.Concat(view, o.Key), o.Signature) {
			return nil, fmt.Errorf("elastic: the key of %s for the secure sum does not have a valid signature", id)
		}
		publics[rank] = o.Key
	}

	context := sha256.New()
	context.Write(view)
	if err := common(context); err != nil {
		return nil, err
	}
	return key.Agree(gen.rank, publics, context.Sum(nil))
}

// checkedSteps bounds the work of checkSets.
const checkedSteps = 1000

// checkSets returns an error if full steps would be dropped, because some sets are too small to have a sample in each.
func (s *secureSum) checkSets(gen *generation, all []status, layout sampler.Layout) error {
	st := s.m.sampler.State
	least := gen.demand.setsOf(layout)
	if least == 0 || st == nil || len(layout) < least || s.m.sampler.IsPrivate() { // then every set adds noise to every step
		return nil
	}
	if len(layout) > least && !s.hasWarned {
		s.hasWarned = true
		s.m.warnOfSets(fmt.Sprintf("-secure %d with %d sets: if the run continues after losing a set, the sums before and after reveal much of that set's gradient", least, len(layout)))
	}

	batch := st.BatchSize()
	if st.Samples.Scale { // the state does not know the peers of this view yet
		batch = st.Samples.Batch * len(all)
	}

	size := batch * max(st.RoundLength(), 1)
	for step := range min(layout.Total()/size, checkedSteps) {
		before, after := layout.Taken(step*size), layout.Taken((step+1)*size)
		var empty []string
		for k, set := range layout {
			if before[k] == after[k] {
				empty = append(empty, set.Name)
			}
		}

		if len(layout)-len(empty) < least {
			const obstacle = "needs samples from %d sets in each step, but a step of %d samples may have none of %s: take a larger batch, or -local"
			return refuseOpenSums(fmt.Sprintf(obstacle, least, size, nameSets(empty)), protectedSets(all))
		}
	}
	return nil
}

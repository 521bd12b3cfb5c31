package elastic

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/secure"
)

// secureSum is the feature (see features.go) behind Config.Secure. Whenever the peers have made their states equal they
// exchange new keys, and from then on the reduce function of Commit gets a communicator that masks its sums and refuses
// everything else. Package secure has the protocol. The roll call (rollcall.go) drops a step that has too few sets, or
// whose inputs were in a sum before, and confidential.go closes the other ways out of a site.
type secureSum struct {
	noHooks
	m         *member
	hasWarned bool
}

func (s *secureSum) attach(m *member) feature {
	if m.cfg.Secure == 0 {
		return noHooks{}
	}
	s.m = m
	m.replica.hasOwnData = true
	return s
}

var errNoSet = errors.New("elastic: -secure counts named sets, and this program names none: take the samples from Shards with Samples.Set, or from ring.loader with set=")

func (s *secureSum) checkSamples(samples *Samples) error {
	if samples.Set == "" {
		return errNoSet
	}
	return nil
}

func (s *secureSum) checkProgram() error {
	if s.m.sampler.State == nil {
		return incompatible{errNoSet}
	}
	return nil
}

func (s *secureSum) mayStartEarly(*generation) bool { return false }

// attend exchanges keys.
func (s *secureSum) attend(ctx context.Context, gen *generation, all []status) (err error) {
	for _, other := range all {
		gen.leastSets = max(gen.leastSets, other.Secure)
	}
	if st := s.m.sampler.State; st != nil {
		if err := s.checkSets(st, gen.leastSets); err != nil {
			lastBarrier(ctx, gen.comm)
			return incompatible{err}
		}
	}

	if gen.masks, err = s.exchangeKeys(ctx, gen); err != nil {
		return err
	}
	gen.participants = everybody{s.m.maskedComm(gen)}
	return nil
}

// A keyOffer is the public key of a peer for one view, and its signature.
type keyOffer struct{ Key, Signature []byte }

func (s *secureSum) exchangeKeys(ctx context.Context, gen *generation) (*secure.Masks, error) {
	key, err := secure.NewKey()
	if err != nil {
		return nil, err
	}

	node := s.m.node()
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

	// A peer that gave the sites different models could tell their gradients apart in the sum (Pasquini et al., 2022).
	context := sha256.New()
	context.Write(view)
	if err := s.m.replica.save(context); err != nil {
		return nil, err
	}
	return key.Agree(gen.rank, publics, context.Sum(nil))
}

// checkedSteps bounds the work of checkSets.
const checkedSteps = 1000

// checkSets returns an error if full steps would be dropped, because some sets are too small to have a sample in each.
func (s *secureSum) checkSets(st *sampler.State, least int) error {
	layout := st.Layout().In(st.Epoch)
	if len(layout) < least || s.m.sampler.IsPrivate() { // then every set adds noise to every step
		return nil
	}
	if len(layout) > least && !s.hasWarned {
		s.hasWarned = true
		s.m.warnOfSets(fmt.Sprintf("-secure %d with %d sets: if the run continues after losing a set, the sums before and after reveal much of that set's gradient", least, len(layout)))
	}

	size := st.BatchSize() * max(st.RoundLength(), 1)
	for step := range min(layout.Total()/size, checkedSteps) {
		before, after := layout.Taken(step*size), layout.Taken((step+1)*size)
		var empty []string
		for k, set := range layout {
			if before[k] == after[k] {
				empty = append(empty, set.Name)
			}
		}

		if len(layout)-len(empty) < least {
			return fmt.Errorf("elastic: -secure %d needs samples from that many sets in each sum, but a step of %d samples may have none of %s: take a larger batch, or -local", least, size, nameSets(empty))
		}
	}
	return nil
}

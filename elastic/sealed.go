package elastic

import (
	"context"
	"errors"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
)

// Under a privacy budget, only noisy gradients and what follows from them leave a site. A program has three ways to send
// numbers, and this file closes each:
//
//   - The reduce function of Commit gets a sealed communicator. Only the Clipper sums on the one beneath.
//   - Group.Sum sends nothing.
//   - A state that differs between the sites is not copied from one to another.

var errSealed = errors.New("elastic: with a privacy budget only the noisy gradients leave a site, and this sum has no noise: " +
	"end each step with elastic.Mean or Step, and keep other values at their site")

// sealComm makes the communicator of Commit refuse every collective, and gives the Clipper the one that it replaces.
func (m *member) sealComm(gen *generation) {
	m.clipper.comm = gen.comm
	if gen.masks != nil {
		m.clipper.comm = m.maskedComm(gen)
	}

	refuse := func(context.Context, []allreduce.Vector) error { return incompatible{errSealed} }
	gen.participants = everybody{gen.comm.Delegate(refuse)}
}

// A sealedSite records when a program has named its budget, which it may do before it trains.
type sealedSite struct {
	hasBudget bool
	// hasSentSum is set if, before that, a Sum has sent results of this peer's samples.
	hasSentSum bool
	// hasSentUnnamedSum is set if such a Sum named no set, so that it had no masks either.
	hasSentUnnamedSum bool
}

// declareBudget is called with all Samples that the program passes.
func (m *member) declareBudget(s Samples) error {
	if s.Private == (Privacy{}) {
		return nil
	}
	if m.sealed.hasSentSum {
		return incompatible{errors.New("elastic: an earlier Sum has sent results of this site's samples without noise, before the privacy budget was known: " +
			"give that Sum the same Samples.Private, or in a script call replica.batches(loader, epsilon=…) before replica.sum")}
	}

	m.sealed.hasBudget = true
	m.monitor.confidential.Store(true)
	return nil
}

// forbidsRepair reports whether peers that have diverged must fail. A repair would send one site's state to the others, and
// what differs in that state does not come from the noisy gradients.
func (m *member) forbidsRepair(all []status) bool {
	isOtherSet := func(s status) bool { return s.Holding != nil && s.Holding.Name != m.sampler.Local.Name }
	return m.sealed.hasBudget && slices.ContainsFunc(all, isOtherSet)
}

const ownStateAdvice = "With a privacy budget, losses, averages and sums are a site's own, and a state that follows from them must not reach another site: " +
	"do not keep them or set the learning rate by them, and use the same program, libraries and kind of CPU at all sites"

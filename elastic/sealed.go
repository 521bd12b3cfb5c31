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

// seal makes the communicator of Commit refuse every collective, and gives the Clipper the one that it replaces.
func (p *privateSteps) seal(gen *generation) {
	p.m.clipper.comm = gen.comm
	if gen.masks != nil {
		p.m.clipper.comm = p.m.maskedComm(gen)
	}

	refuse := func(context.Context, []allreduce.Vector) error { return incompatible{errSealed} }
	gen.participants = everybody{gen.comm.Delegate(refuse)}
}

// declare notes that the program has named its budget, which it may do before it trains.
func (p *privateSteps) declare(s Samples) error {
	if s.Private == (Privacy{}) {
		return nil
	}
	if p.hasSentSum {
		return incompatible{errors.New("elastic: an earlier Sum has sent results of this site's samples without noise, before the privacy budget was known: " +
			"give that Sum the same Samples.Private, or in a script create the loader with epsilon= before ring.sum")}
	}

	p.isDeclared = true
	p.m.monitor.confidential.Store(true)
	return nil
}

// checkDivergence returns an error if peers of different sets have diverged. A repair would send one site's state to the
// others, and what differs in that state does not come from the noisy gradients.
func (p *privateSteps) checkDivergence(all []status, e *DivergedError) error {
	isOtherSet := func(s status) bool { return s.Holding != nil && s.Holding.Name != p.m.sampler.Local.Name }
	if p.m.clipper == nil || !slices.ContainsFunc(all, isOtherSet) {
		return nil
	}

	e.heals = false
	e.Why = "With a privacy budget, losses, averages and sums are a site's own, and a state that follows from them must not reach another site: " +
		"do not keep them or set the learning rate by them, and use the same program, libraries and kind of CPU at all sites"
	return incompatible{e}
}

package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/privacy"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
)

// privateSteps is the feature (see features.go) behind Samples.Private. In each view the peers agree on the noise with
// which the budget of every site lasts for the remaining steps. The sampler draws the samples, a Clipper adds the noise,
// and this feature writes each step to the site's disk before its result is sent.
type privateSteps struct {
	noHooks
	m      *member
	budget *privacy.Budget // nil on a peer without samples

	run         string          // names this run in the budget
	history     privacy.History // of this run
	chargedStep uint64          // the last step of the group for which this peer has charged the budget
}

const (
	defaultDelta = 1e-5

	// mostNoiseGrowth bounds how much more noise than planned a run takes, if earlier runs have spent some of the budget.
	mostNoiseGrowth = 2
)

var errStudyOfBudget = errors.New("elastic: a study changes no file, so it cannot record in the privacy budget what other hosts learn: " +
	"measure on one host, or on public data without a budget")

func (p *privateSteps) attach(m *member) feature {
	p.m = m
	return p
}

// checkSamples fills in the defaults, and opens the budget.
func (p *privateSteps) checkSamples(s *Samples) (err error) {
	m := p.m
	if s.Private == (Privacy{}) {
		return nil
	}

	if err := m.declareBudget(*s); err != nil {
		return err
	}

	s.Private.Delta = cmp.Or(s.Private.Delta, defaultDelta)
	if s.Private.Epochs == 0 && s.Private.Steps == 0 {
		s.Private.Epochs, s.Private.Steps = s.Epochs, s.Steps
	}
	s.Rows = 0
	if err := p.validate(s); err != nil || m.clipper != nil {
		return err
	}

	if s.Count > 0 {
		if p.budget, err = privacy.OpenBudget(m.cfg.Budgets, s.Set); err != nil {
			return fmt.Errorf("elastic: cannot open the privacy budget in the directory of -budgets: %w", err)
		}
	}
	m.clipper = &Clipper{m: m, charge: p.charge}
	m.sampler.Rule.Poisson = privacy.Poisson
	return nil
}

func (p *privateSteps) validate(s *Samples) error {
	cfg, want := &p.m.cfg, s.Private
	isPositive := func(x float64) bool { return x > 0 && !math.IsInf(x, 0) }

	var why string
	switch {
	case !isPositive(want.Epsilon) || !isPositive(want.Clip):
		why = fmt.Sprintf("an epsilon and a clipping norm above 0, and has %v and %v", want.Epsilon, want.Clip)
	case !isPositive(want.Delta) || want.Delta >= 1:
		why = fmt.Sprintf("a delta between 0 and 1, such as 1e-5, and has %v", want.Delta)
	case want.Epochs < 0 || (want.Epochs == 0 && want.Steps == 0):
		why = "the number of Epochs or Steps over which to spread the budget"
	case s.Set == "":
		why = "a named set, under which the budget is kept: set Samples.Set"
	case s.Count == sampler.Stream:
		why = "to draw from all samples, so it does not work with a stream"
	case s.Shard != 1 && !p.m.sampler.Rule.Guided:
		why = fmt.Sprintf("the gradient of each sample by itself, and a pass has %d: set Samples.Shard to 1", s.Shard)
	case s.Scale:
		why = "a constant batch: leave out -batch-policy scale"
	case cfg.Codec != allreduce.Raw.Name():
		why = "its sums unchanged: leave out -codec " + cfg.Codec
	case cfg.Robust == "bound" || cfg.Robust == "median":
		why = "its sums unchanged: leave out -robust " + cfg.Robust
	default:
		return nil
	}
	return errors.New("elastic: private training needs " + why)
}

func (p *privateSteps) checkProgram() error {
	if c := p.m.clipper; c != nil && !c.isUsed {
		return incompatible{errors.New("elastic: with Samples.Private this program would send its gradients without noise: use elastic.Mean, package loop or the bridge")}
	}
	return nil
}

func (p *privateSteps) beforePass(*generation) {
	if c := p.m.clipper; c != nil {
		c.hasGradient = false
	}
}

// fillStatus has a round dropped whose local steps were charged: the budget has no room for taking them again.
func (p *privateSteps) fillStatus(_ *generation, s *status) {
	s.SpentStep = max(s.SpentStep, p.chargedStep)
	if p.budget != nil && p.budget.IsUnverified() {
		s.UnverifiedSet = p.m.sampler.Local.Name
	}
}

// readStatuses discards all gradients. In another view the peers of a set draw from other parts of it, so a sample could
// be in the step twice.
func (p *privateSteps) readStatuses(_ *generation, _ []status, plan plan) error {
	if p.m.clipper != nil {
		clear(plan.KeepsGradient)
	}
	return nil
}

// attend seals the communicator, and agrees on the noise.
func (p *privateSteps) attend(ctx context.Context, gen *generation, all []status) error {
	c := p.m.clipper
	if c == nil {
		return nil
	}
	p.m.sealComm(gen)
	if hosts, _ := firstRanks(p.m.session.Hosts(gen.view)); p.m.cfg.measured && len(hosts) > 1 {
		return incompatible{errStudyOfBudget}
	}

	p.adoptUnverified(all)
	if err := p.shareHistory(ctx, gen); err != nil {
		return err
	}
	if err := p.checkComplete(); err != nil {
		return incompatible{err}
	}

	planned, needed, refusal := p.chooseNoise()
	noise := []float64{needed}
	err := gen.comm.AllReduce(ctx, allreduce.Of(noise), allreduce.Max)
	if err == nil && !(noise[0] >= needed && noise[0] <= mostNoiseGrowth*planned) {
		refusal = cmp.Or(refusal, errors.New("elastic: the privacy budget of another site does not last for this run; that site's peers log how much is spent"))
	}
	if refusal != nil {
		lastBarrier(ctx, gen.comm)
		return incompatible{refusal}
	}
	if err != nil {
		return err
	}

	if noise[0] > max(c.noise, 1.01*planned) {
		p.m.warnOfSets(fmt.Sprintf("earlier or lost steps have spent some of the privacy budget, so the remaining ones get %.2f times the noise", noise[0]/planned))
	}
	c.gen, c.noise = gen, noise[0]
	return nil
}

// adoptUnverified takes the mark of this set from its peers on other hosts, which have budget files of their own. Only
// ringrun.join has set that mark, for steps in which it could not follow the samples.
func (p *privateSteps) adoptUnverified(all []status) {
	for _, s := range all {
		if s.UnverifiedSet == p.m.sampler.Local.Name {
			p.m.clipper.isUnverified = true
		}
	}
}

// shareHistory adopts the longest history of this run that any peer has. So the budget of a replacement is complete,
// also on another host.
func (p *privateSteps) shareHistory(ctx context.Context, gen *generation) error {
	p.run = p.m.cfg.Membership.Run + " " + gen.founder()
	if p.budget != nil && p.budget.Of(p.run).Steps() > p.history.Steps() {
		p.history = p.budget.Of(p.run)
	}

	all, err := gatherJSON(ctx, gen.comm, p.history)
	if err != nil {
		return err
	}
	for _, theirs := range all {
		if theirs.Valid() && theirs.Steps() > p.history.Steps() {
			p.history = theirs
		}
	}

	if p.budget == nil {
		return nil
	}
	if p.history.Steps() > p.budget.Of(p.run).Steps() {
		err = p.budget.Record(p.run, p.history, p.m.clipper.isUnverified)
	}
	p.publish()
	return err
}

// checkComplete fails if the model has had more steps on this set than the budget knows, as when a checkpoint has
// outlasted the budget's folder.
func (p *privateSteps) checkComplete() error {
	if p.budget == nil {
		return nil
	}

	s := &p.m.sampler
	taken, recorded := s.State.PrivateSteps[s.Local.Name], p.budget.Spent().Steps()
	if recorded >= taken {
		return nil
	}
	return fmt.Errorf("elastic: the model has had %d steps on set %s, and its privacy budget %s records only %d: set -budgets to the directory that the earlier run used, or to a copy of it",
		taken, s.Local.Name, p.budget.Path(), recorded)
}

// plannedSteps returns the number of steps, or of local steps, over which the budget is spread.
func (p *privateSteps) plannedSteps() int64 {
	st := p.m.sampler.State
	want := st.Samples.Private
	perEpoch := (st.Count() + st.Samples.Batch - 1) / st.Samples.Batch

	limits := []int64{int64(want.Epochs) * int64(perEpoch), int64(min(want.Steps, math.MaxInt64))}
	if slices.Contains(limits, 0) {
		return slices.Max(limits)
	}
	return slices.Min(limits)
}

// chooseNoise returns the noise multiplier for a whole run on an unused budget, and the one that this site needs now.
func (p *privateSteps) chooseNoise() (planned, needed float64, err error) {
	s := &p.m.sampler
	want := s.State.Samples.Private
	planned = privacy.History(nil).NoiseFor(s.Rate(), p.plannedSteps(), want.Epsilon, want.Delta)
	if math.IsInf(planned, 0) {
		return 0, 0, fmt.Errorf("elastic: no amount of noise achieves ε = %v in %d steps: use a larger epsilon", want.Epsilon, p.plannedSteps())
	}

	left := p.plannedSteps() - int64(s.Steps+s.State.Own)
	if p.m.spentStep == s.Steps+1 { // it will be dropped
		left -= int64(s.State.Local())
	}
	if p.budget == nil || left <= 0 {
		return planned, planned, nil
	}

	spent := p.budget.Spent()
	needed = max(planned, spent.NoiseFor(s.Rate(), left, want.Epsilon, want.Delta))
	if needed > mostNoiseGrowth*planned {
		err = p.exhausted(fmt.Sprintf("the rest does not last for %d steps", left))
	}
	return planned, needed, err
}

// charge records one more step on the disk, unless that would exceed the budget.
func (p *privateSteps) charge() error {
	s := &p.m.sampler
	want := s.State.Samples.Private
	next := p.history.With(privacy.Phase{Rate: s.Rate(), Noise: p.m.clipper.noise, Steps: 1})

	if p.budget.SpentWith(p.run, next).Epsilon(want.Delta) <= want.Epsilon {
		if err := p.budget.Record(p.run, next, p.m.clipper.isUnverified); err != nil {
			return fmt.Errorf("elastic: the step was not sent, because it could not be recorded in the privacy budget: %w", err)
		}
		p.history = next
		p.chargedStep = s.Steps + 1

		if p.publish() <= want.Epsilon { // another run may have written meanwhile
			return nil
		}
	}

	p.m.replica.intact = true
	return incompatible{p.exhausted(fmt.Sprintf("another step would exceed it; the run was planned for %d steps", p.plannedSteps()))}
}

func (p *privateSteps) exhausted(why string) error {
	return fmt.Errorf("elastic: set %s has spent %v, as %s records, and %s. Epsilon covers all runs on these samples: raise it only if a weaker privacy guarantee is acceptable",
		p.m.sampler.Local.Name, p.m.monitor.privacy.Load(), p.budget.Path(), why)
}

// publish hands the ε that is spent to ringrun status and to the launcher, and returns it.
func (p *privateSteps) publish() float64 {
	want := p.m.sampler.State.Samples.Private
	spent := &PrivacySpent{Epsilon: p.budget.Spent().Epsilon(want.Delta), Budget: want.Epsilon, Delta: want.Delta, Unverified: p.budget.IsUnverified()}
	p.m.monitor.privacy.Store(spent)
	p.m.emit(event.Event{Kind: event.Spent, Epsilon: spent.Epsilon, Unverified: spent.Unverified, For: spent.String()})
	return spent.Epsilon
}

func (p *privateSteps) close(bool) {
	if p.budget == nil {
		return
	}
	if spent := p.m.monitor.privacy.Load(); spent != nil {
		p.m.monitor.Warn(fmt.Sprintf("set %s has spent %v", p.m.sampler.Local.Name, spent))
	}
	_ = p.budget.Close() // each line was synced
}

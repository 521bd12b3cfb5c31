package elastic

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"go.uber.org/zap"
)

// This file is one training step. Shards yields the samples of each pass. After the last pass the loop calls
// Commit, which all-reduces the gradients, tries again in the next view if the ring breaks, applies the
// result once, and lets the peers exchange reports (reports.go).

// Samples says how the data set is cut into steps and passes. All peers of a run give the
// same values.
type Samples struct {
	Count  int    // samples in the data set
	Batch  int    // samples in one step, over all peers, however many there are; see Scale
	Shard  int    // samples in one pass of one peer; default: Batch, of which each has its part
	Epochs int    // end after so many epochs; 0: no such end
	Steps  uint64 // end after so many steps; 0: no such end
	Seed   uint64 // of the random order
	Scale  bool   // a step has Batch samples for each peer: see Group.LearningRateScale; default: as Config.Batch says

	// Local is how many steps each peer takes on its own (see Group.OwnStep) in one step of the group, which is
	// then a round of Local × Batch samples. A round ends early at the end of an epoch, when peers come or go,
	// and at Steps, which counts local steps: a run has as many samples as without Local. 1: no local steps;
	// default: Config.Local. See also AutoLocal.
	Local int `json:",omitempty"`

	// Rows is the most samples in one pass. A peer then takes its part of a step at once if it fits; see
	// Shard.Rows. If all peers have room for more than a Shard, or no Shard is set, parts need not be whole
	// shards and follow the speed of the peers more closely. What is learned does not depend on Rows. Default:
	// Shard.
	Rows int `json:"-"`
}

// AutoLocal is the Samples.Local of peers that choose it together, from one round to the
// next: as few steps as let them wait for each other for a twentieth of the time.
const AutoLocal = sampler.AutoLocal

// Weights says how much goes into a step, counted in full passes: samples
// divided by Samples.Shard; without Samples every peer counts 1.
type Weights struct {
	Mine  float64 // what this peer contributes, maybe nothing
	Total float64 // what all peers contribute together

	// Whole tells a program that calls Group.Carries to leave nothing out this time, on
	// all peers in the same step.
	Whole bool
}

// A Shard is what one pass of the loop works on.
type Shard struct {
	Epoch   int    // complete epochs before this step
	Step    uint64 // steps committed before this one
	Samples []int  // at most Rows sample numbers; none if there are more peers than shards
	Last    bool   // this peer's part of the step ends with this pass

	// Rows is how many samples a graph needs room for: those of the largest pass of
	// this peer in a whole step, as long as the group and its shares stay as they are.
	// Without Samples.Rows it is always Samples.Shard.
	Rows int
}

// Shards yields this peer's samples, pass by pass, until Samples says that the run ends. The loop adds up the
// gradients of the passes, and calls Commit after the last pass of each step. Every sample is in exactly one
// committed step of an epoch, whichever peers come and go. The passes also end after an error, when this peer
// was drained, and when the run has ended without it; see Complete.
//
// Called again with the same Samples it runs as long once more, so a program may call it once for each epoch.
func (g *Group) Shards(ctx context.Context, s Samples) iter.Seq2[Shard, error] {
	return func(yield func(Shard, error) bool) {
		nothing, err := g.begin(s)
		if err != nil {
			yield(Shard{}, err)
		}
		if nothing || err != nil {
			return
		}
		for {
			shard, more, err := g.shard(ctx)
			if errors.Is(err, ErrDrained) || errors.Is(err, ErrOver) {
				return
			}
			if err != nil {
				yield(Shard{}, err)
				return
			}
			if !more || !yield(shard, nil) {
				return
			}
		}
	}
}

// begin starts a call of Shards. nothing is true if the group has finished that call already.
//
// A program may call Shards once for each epoch, and the peers tell each other in which call they are
// (member.share). A peer that joined or resumed later works in its first call until the group's present call
// ends, and skips the calls that the group has finished.
func (g *Group) begin(s Samples) (nothing bool, err error) {
	sm := &g.sampler
	if sm.Rule.NoShards = s.Shard == 0; sm.Rule.NoShards {
		s.Shard = s.Batch
	}
	s.Scale = s.Scale || g.cfg.Batch == "scale"
	if s.Local = cmp.Or(s.Local, g.cfg.Local); s.Local == 1 {
		s.Local = 0 // the same as no local steps
	}
	if err := sampler.Samples(s).Validate(); err != nil {
		return false, err
	}
	if sm.State == nil && g.sharedAs != "" {
		return false, errors.New("elastic: Shards after a Commit without it: a loop takes all of its samples from Shards, or none")
	}
	if err := sm.Begin(sampler.Samples(s)); err != nil || sm.Calls == 1 {
		return false, err
	}
	if sm.Calls <= sm.Call || g.ending.Left() {
		return g.ending.Left() || g.ending.Over(), nil
	}
	sm.Call = sm.Calls
	was := g.ending.Over()
	g.ending.Again()
	g.views.setLast(nil)
	if gen := g.current(); was && gen.comm.Err() != nil { // after the end no broken ring was replaced
		g.node().Renew(gen.view.Epoch)
	}
	g.emit(event.Event{Kind: event.Again, Steps: sm.Steps})
	return false, nil
}

var errUncommitted = errors.New("elastic: the loop asks for samples of the next step but has not committed the last one (Step, or Commit, after the last pass)")

// shard returns the next pass. more is false at the end of the run, when all
// peers have committed the last step.
func (g *Group) shard(ctx context.Context) (s Shard, more bool, err error) {
	defer g.setPhase(Computing)
	switch {
	case !g.sampler.Next.Taken:
		g.setPhase(Waiting)
		if more, err := g.take(ctx); !more {
			return Shard{}, false, err
		}
	case !g.sampler.Accumulating():
		if err := g.endPasses(ctx); err != nil || g.sampler.Next.Taken {
			return Shard{}, false, cmp.Or(err, errUncommitted)
		}
		return g.shard(ctx)
	}
	gen := g.current()
	for _, f := range g.features {
		f.beforePass(gen)
	}
	return Shard(g.sampler.Pass()), true, nil
}

// endPasses is called when the loop asks for the next step, or ends, without a Commit.
func (m *member) endPasses(ctx context.Context) error {
	for _, f := range m.features {
		if err := f.afterPasses(ctx); err != nil {
			return err
		}
	}
	return nil
}

// take begins this peer's part of the next step. It returns false at the end of the run. It loops because a
// peer that was excluded just when it committed the last step may get the state of the others, and find that
// steps are left.
func (g *Group) take(ctx context.Context) (more bool, err error) {
	for {
		gen, err := g.sync(ctx)
		if errors.Is(err, errFinal) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if !g.sampler.Done() {
			g.ending.Resume()
			g.sampler.Take(gen.rank, len(gen.view.Peers))
			g.sampler.Next.Begun = time.Now()
			return true, nil
		}
		g.ending.Finish(true)
		if ended, err := g.end(ctx, gen); ended || err != nil {
			return false, err
		}
	}
}

// Accumulating reports whether this peer has passes left in the current step,
// so that gradients add up and nothing is reduced yet.
func (g *Group) Accumulating() bool { return g.sampler.Accumulating() }

// Commit ends a step. It calls reduce with the current communicator; if the ring
// breaks meanwhile, again with the next one and those who are left, until it
// succeeds; then apply, once. reduce must therefore leave this peer's own
// gradient as it is. What it computes is the sum of all contributions divided by
// w.Total; a peer whose w.Mine is 0 contributes zeros. Nothing that all peers
// hold in common may change before apply. Mean does that for a gradient in a slice.
//
// Commit returns false when the gradient no longer counts: the others have
// committed the step, or began it anew, and the State may have been loaded from
// them. The loop forgets the gradient and goes on. In a loop without Shards it
// returns ErrDrained when this peer was drained, and ErrOver when the run has ended
// without it; the loop returns that to Run.
func (g *Group) Commit(ctx context.Context, reduce func(c *allreduce.Comm, w Weights) error, apply func() error) (bool, error) {
	for _, f := range g.features {
		if err := f.checkProgram(); err != nil {
			return false, err
		}
	}
	next := &g.sampler.Next
	if g.sampler.State == nil {
		next.Taken = true
	} else if !next.Taken {
		return false, errors.New("elastic: Commit without a step: take a shard first")
	}
	defer g.setPhase(Computing)
	for {
		g.setPhase(Waiting)
		gen, err := g.sync(ctx)
		if g.ending.Left() && g.sampler.State != nil {
			*next = sampler.Step{} // so that Shards ends
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if !next.Taken {
			return false, nil
		}
		g.setPhase(Reducing)
		if !next.Assigned {
			*next = sampler.Even(len(gen.view.Peers))
		}
		reduced, err := g.reduce(ctx, gen, reduce)
		if reduced {
			return true, g.commit(ctx, gen, apply)
		}
		if err == nil || mismatched(ctx, gen, err) {
			continue
		}
		if !retry(ctx, err) {
			return false, err
		}
		g.retries++
		g.emit(event.Event{Kind: event.Retried, Epoch: gen.view.Epoch, Steps: g.sampler.Steps, Error: err.Error()})
	}
}

// reduce is one attempt to reduce the step. It returns false without an error if the peers must share their
// state first.
func (m *member) reduce(ctx context.Context, gen *generation, reduce func(*allreduce.Comm, Weights) error) (bool, error) {
	comm, err := gen.participants.stepComm(ctx)
	if comm == nil || err != nil {
		return false, err
	}
	began := time.Now()
	for _, f := range m.features {
		if ready, err := f.beforeReduce(ctx, gen); !ready || err != nil {
			return false, err
		}
	}
	w, _ := m.sampler.Weights(len(gen.view.Peers))
	if err := reduce(m.replica.choice.On(comm), Weights(w)); err != nil {
		return false, err
	}
	if err := m.replica.choice.Summed(ctx, time.Since(began)); err != nil {
		return false, err
	}
	for _, f := range m.features {
		f.afterReduce(began)
	}
	if time.Since(m.confirmedAt) > confirmTime {
		m.confirmedAt = time.Now()
		m.node().Confirm(gen.view.Epoch)
	}
	return true, nil
}

// commit applies a step that was reduced, counts it, and lets the peers exchange reports.
func (m *member) commit(ctx context.Context, gen *generation, apply func() error) error {
	m.setPhase(Applying)
	if m.replica.choice.Keep(m.sampler.Whole()) { // the codec is to change, and must send its residuals first
		m.sampler.AskWhole()
	}
	m.replica.applying = true
	if err := apply(); err != nil {
		return err
	}
	m.replica.applying = false
	done, epoch, localSteps := m.sampler.Commit()
	e, err := m.emitStep(gen, epoch, done)
	for _, f := range m.features {
		if err == nil {
			err = f.afterApply(gen, e, localSteps)
		}
	}
	if err != nil {
		return err
	}
	if gen.writesCheckpoints && m.disk.Due(m.sampler.Steps) && m.sampler.Settled() {
		m.checkpoint()
	}
	m.monitor.Count(gen.view.Epoch, gen.comm.Stats())
	if err := m.exchangeReports(ctx, gen); err != nil {
		return err
	}
	for _, f := range m.features {
		if err := f.afterStep(ctx, gen); err != nil {
			return err
		}
	}
	return nil
}

// checkpoint copies the state, which is then written in the background.
func (m *member) checkpoint() {
	defer m.monitor.Inside("checkpoint", time.Now())
	if err := m.disk.save(&m.replica); err != nil {
		m.cfg.Logger.Warn("no checkpoint", zap.Uint64("steps", m.sampler.Steps), zap.Error(err))
	}
}

// Early returns what Commit would give to reduce if it were called now: the
// communicator and the weights of the step in progress. The caller may then start
// the collectives of the step before Commit, while gradients are still being
// computed. ok is false when there is nothing to start yet: more passes follow,
// or no ring is open on whose state all peers have agreed. Then Commit does it
// all.
//
// Works that were started early belong to the communicator on which they were:
// if reduce gets that one, they are part of the step, and reduce starts the
// others and waits for all. If it gets another, the generation has changed in
// between; the old works end soon, with or without an error, mean nothing, and
// reduce starts all of them anew. So all peers start the same works in the same
// order on every communicator, however many of them are early on each.
//
// Early does not block. It may be called by another goroutine than the one that
// trains while that one waits for it.
func (g *Group) Early() (c *allreduce.Comm, w Weights, ok bool) {
	if g.sampler.Accumulating() {
		return nil, Weights{}, false
	}
	return g.EarlyRound()
}

// EarlyRound is Early for collectives that need not wait for this peer's last pass, as
// those of what it has learned in local steps: ok is true while passes are left, too.
func (g *Group) EarlyRound() (c *allreduce.Comm, w Weights, ok bool) {
	gen := g.current()
	if gen == nil || !gen.shared || gen.comm.Err() != nil || !gen.participants.complete() {
		return nil, Weights{}, false
	}
	weights, ok := g.sampler.Weights(len(gen.view.Peers))
	for _, f := range g.features {
		if !ok || !f.mayStartEarly(gen) {
			return nil, Weights{}, false
		}
	}
	return g.replica.choice.On(gen.comm), Weights(weights), true
}

// Upcoming predicts the samples of this peer's next passes, at least n of them, assuming that no peer comes,
// goes or slows down. There are fewer near the end of the run, and none before the first pass. It is a hint
// for code that reads ahead: only what Shards yields counts. It is for the goroutine that trains.
func Upcoming(g *Group, n int) []int {
	if g.sampler.State == nil || g.Rank() < 0 {
		return nil
	}
	return g.sampler.Upcoming(g.Rank(), g.Size(), n)
}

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

// Samples says how the data set is walked through. All peers of a run give the
// same values.
type Samples struct {
	Count  int    // samples in the data set
	Batch  int    // samples in one step, over all peers, however many there are; see Scale
	Shard  int    // samples in one pass of one peer; default: Batch, of which each has its part
	Epochs int    // end after so many walks through the data set; 0: no such end
	Steps  uint64 // end after so many steps; 0: no such end
	Seed   uint64 // of the random order
	Scale  bool   // a step has Batch samples for each peer: see Group.LearningRateScale; default: as Config.Batch says

	// Local is how many steps each peer takes of its own, see Group.OwnStep, in what is
	// one step of the group: a round, of Local × Batch samples. It ends early with a walk
	// through the data, when peers come or go, and where Steps says, which counts the steps
	// of each peer: a run has as many samples as without Local, whoever comes and goes.
	// 1: none; default: as Config.Local says. AutoLocal: see there.
	Local int `json:",omitempty"`

	// Rows is the most samples in one pass. A peer then takes its part of a step at once,
	// if it fits: see Shard.Rows. If all peers have room for more than a Shard, or none is
	// set, parts need not be whole shards, and follow more closely how fast each peer is.
	// What is learned does not depend on it. Default: Shard.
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
	Epoch   int    // walks through the data set that are complete
	Step    uint64 // steps committed before this one
	Samples []int  // at most Rows sample numbers; none if there are more peers than shards
	Last    bool   // this peer's part of the step ends with this pass

	// Rows is how many samples a graph needs room for: those of the largest pass of
	// this peer in a whole step, as long as the group and its shares stay as they are.
	// Without Samples.Rows it is always Samples.Shard.
	Rows int
}

// Shards deals out this peer's samples, pass by pass, until Samples says that
// the run ends. After the last pass of each step the loop calls Commit; before
// that it adds up gradients. Every sample is in exactly one committed step of an
// epoch, whoever comes and goes. After an error there are no more passes, nor when
// this peer was drained, or the run has ended without it: see Complete.
//
// Called again with the same Samples it goes on for as long once more, so a program
// may have a loop around it, for each walk through the data, say.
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

// begin takes up what Shards is called with. nothing is true if the group has done
// that already.
//
// A program may have a loop for each walk through the data. Where the group is, its steps
// tell; in which call it is, the peers tell each other (see share): one that came later,
// or resumed, works in its first call until that of the group ends, and has nothing to do
// in those that the group has behind it.
func (g *Group) begin(s Samples) (nothing bool, err error) {
	l := &g.sampler
	if l.Rule.NoShards = s.Shard == 0; l.Rule.NoShards {
		s.Shard = s.Batch
	}
	s.Scale = s.Scale || g.cfg.Batch == "scale"
	if s.Local = cmp.Or(s.Local, g.cfg.Local); s.Local == 1 {
		s.Local = 0 // as where nobody knows of it
	}
	if err := sampler.Samples(s).Validate(); err != nil {
		return false, err
	}
	if l.State == nil && g.sharedAs != "" {
		return false, errors.New("elastic: Shards after a Commit without it: a loop takes all of its samples from Shards, or none")
	}
	if err := l.Begin(sampler.Samples(s)); err != nil || l.Calls == 1 {
		return false, err
	}
	if l.Calls <= l.Call || g.ending.Left() {
		return g.ending.Left() || g.ending.Over(), nil
	}
	l.Call = l.Calls
	was := g.ending.Over()
	g.ending.Again()
	g.views.setLast(nil)
	if gen := g.current(); was && gen.comm.Err() != nil { // nobody has missed the ring
		g.node().Renew(gen.view.Epoch)
	}
	g.emit(event.Event{Kind: event.Again, Steps: l.Steps})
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

// endPasses follows the last pass of a step, when the loop asks for more or has ended.
func (m *member) endPasses(ctx context.Context) error {
	for _, f := range m.features {
		if err := f.afterPasses(ctx); err != nil {
			return err
		}
	}
	return nil
}

// take begins this peer's part of the next step. It returns false at the end of
// the run. A peer that the others have left out just when it committed the last
// step alone may find, waiting for them to end the run, that there is more to do:
// it got their state.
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
			*next = sampler.Step{} // and Shards ends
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
		comm, err := gen.participants.stepComm(ctx)
		if err == nil && comm == nil {
			continue
		}
		began, ready := time.Now(), true
		for _, f := range g.features {
			if err == nil && ready {
				ready, err = f.beforeReduce(ctx, gen)
			}
		}
		if !ready {
			continue
		}
		if err == nil {
			w, _ := g.sampler.Weights(len(gen.view.Peers))
			err = reduce(g.replica.choice.On(comm), Weights(w))
		}
		if err == nil {
			err = g.replica.choice.Summed(ctx, time.Since(began))
		}
		if err == nil {
			for _, f := range g.features {
				f.afterReduce(began)
			}
			if time.Since(g.confirmedAt) > confirmTime { // that the generation works
				g.confirmedAt = time.Now()
				g.node().Confirm(gen.view.Epoch)
			}
			return true, g.commit(ctx, gen, apply)
		}
		if mismatched(ctx, gen, err) {
			continue
		}
		if !retry(ctx, err) {
			return false, err
		}
		g.retries++
		g.emit(event.Event{Kind: event.Retried, Epoch: gen.view.Epoch, Steps: g.sampler.Steps, Error: err.Error()})
	}
}

// commit applies a step that was reduced, and lets the peers report to each other.
func (m *member) commit(ctx context.Context, gen *generation, apply func() error) error {
	m.setPhase(Applying)
	if m.replica.choice.Keep(m.sampler.Whole()) {
		m.sampler.Flush.Asked = true
	}
	m.replica.applying = true
	if err := apply(); err != nil {
		return err
	}
	m.replica.applying = false
	done, walk, own := m.sampler.Commit()
	e, err := m.emitStep(gen, walk, done)
	for _, f := range m.features {
		if err == nil {
			err = f.afterApply(gen, e, own)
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

// checkpoint begins to write one.
func (m *member) checkpoint() {
	defer m.monitor.Inside("checkpoint", time.Now())
	if err := m.disk.save(&m.replica); err != nil {
		m.cfg.Logger.Warn("no checkpoint", zap.Uint64("steps", m.sampler.Steps), zap.Error(err))
	}
}

// Early returns what Commit would give to reduce if it were called now: the
// communicator and the weights of the step in progress. Whoever has it may start
// the collectives of the step before Commit, while gradients are still being
// computed. ok is false when there is nothing to start yet: more passes follow,
// or no ring stands on whose state all peers have agreed. Then Commit does it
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

// Upcoming returns which samples this peer gets in its next passes, n of them or some more,
// if nothing changes until then: nobody comes, goes or becomes slower. There are fewer where
// the run ends, and none before the first pass. It is a hint for whoever reads samples ahead
// of time: what counts is what Shards deals. It is for the goroutine that trains.
func Upcoming(g *Group, n int) []int {
	if g.sampler.State == nil || g.Rank() < 0 {
		return nil
	}
	return g.sampler.Upcoming(g.Rank(), g.Size(), n)
}

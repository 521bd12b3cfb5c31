package elastic

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/allreduce/sparse"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"go.uber.org/zap"
)

// This file is one training step. A step has one or more passes, each a forward and backward pass of one
// peer. Shards yields the samples of each pass. After the last pass the loop calls Commit, which all-reduces
// the gradients, retries on the ring of the next generation (gen: the peers after a change) if the ring
// breaks, applies the result once, and lets the peers exchange reports (reports.go).

// Shards yields this peer's samples, pass by pass, until the end that s specifies. The loop accumulates the
// gradients of the passes, and calls Commit after the last pass of each step. Every sample is in exactly one
// committed step of an epoch, whichever peers come and go. The sequence also ends after an error, when this
// peer was drained, and when the run has ended without it; see Complete.
//
// Another call with the same Samples runs for as many epochs or steps again, so a program may call Shards
// once for each epoch.
func (g *Group) Shards(ctx context.Context, s Samples) iter.Seq2[Shard, error] {
	return func(yield func(Shard, error) bool) {
		nothing, err := g.beginShards(s)
		if err != nil {
			yield(Shard{}, err)
		}
		if nothing || err != nil {
			return
		}
		g.inShards = true
		defer func() { g.inShards = false }()
		for {
			shard, more, err := g.nextPass(ctx)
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

// Commit ends a step. It calls reduce with the current communicator. If the ring breaks meanwhile, it calls
// reduce again with the communicator of the surviving peers, until reduce succeeds. Then it calls apply, once.
//
// reduce computes the sum of all peers' contributions divided by w.Total; a peer whose w.Mine is 0
// contributes zeros. Since it may be retried, it must not modify this peer's own gradient, and the State must
// not change before apply. Mean does all this for a gradient in a slice.
//
// Commit returns false when the gradient no longer counts: the other peers have committed the step or
// restarted it, and the State may have been loaded from them. The loop discards the gradient and continues.
// In a loop without Shards, Commit returns ErrDrained when this peer was drained, and ErrOver when the run
// has ended without it; the loop returns these errors to Run.
func (g *Group) Commit(ctx context.Context, reduce func(c *allreduce.Comm, w Weights) error, apply func() error) (bool, error) {
	for _, f := range g.features {
		if err := f.checkProgram(); err != nil {
			return false, err
		}
	}
	if g.sampler.State == nil && g.sampler.HasSets() {
		return false, errors.New("elastic: Commit without Shards, after Group.Sets: take the samples of a set from Shards")
	}
	g.endPrelude()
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
		if reduced && g.sampler.Void() {
			return false, g.commit(ctx, gen, func() error { return nil })
		}
		if reduced {
			return true, g.commit(ctx, gen, apply)
		}
		if err == nil || mismatched(ctx, gen, err) {
			continue
		}
		if !retryable(ctx, err) {
			return false, err
		}
		g.retries++
		g.emit(event.Event{Kind: event.Retried, Epoch: gen.view.Epoch, Steps: g.sampler.Steps, Error: err.Error()})
	}
}

// Mean is Commit for loops whose gradient is a slice. The loop adds the gradient of each sample to gradient,
// and calls Mean after each pass. After the last pass of a step Mean all-reduces the gradient, calls update
// with the mean over the samples of all peers, which is the same on every peer, and clears gradient. In a
// loop without Shards it is the mean over the peers.
func Mean[T float32 | float64](ctx context.Context, g *Group, gradient []T, update func(mean []T) error) error {
	if g.clipper != nil {
		return privateMean(ctx, g, gradient, update)
	}
	if g.Accumulating() {
		return nil
	}
	mean, _ := g.mean.([]T)
	if len(mean) != len(gradient) {
		mean = make([]T, len(gradient))
		g.mean, g.meanHash = mean, func() uint64 { return allreduce.Of(mean).Hash() }
		g.meanRows.vector = sparse.Vector{Dense: allreduce.Of(mean)}
		g.meanRows.vector.Cut(0, len(mean), 0, 0)
	}
	if g.meanBound == nil {
		g.meanBound, g.meanRows.summer = NewBound(g), NewSummer(g)
	}
	b, spoiled := g.meanBound, "" // a message, if the mean has a NaN or an infinity
	_, err := g.Commit(ctx, func(c *allreduce.Comm, w Weights) error {
		err := reduceMean(ctx, g, c, w, mean, gradient)
		if spoiled = ""; err == nil && !b.Finite() {
			spoiled, err = whoseNotFinite(ctx, g, c, mean, gradient)
		}
		return err
	}, func() error {
		b.Keep()
		g.meanRows.summer.Keep()
		err := update(mean)
		if err == nil && spoiled != "" {
			err = Spoiled(g, spoiled, 0)
		}
		return err
	})
	clear(gradient)
	return err
}

// reduceMean is the reduce function of Mean.
func reduceMean[T float32 | float64](ctx context.Context, g *Group, c *allreduce.Comm, w Weights, mean, gradient []T) error {
	b, n := g.meanBound, w.Total
	if st := g.sampler.State; st != nil {
		n *= float64(st.Samples.Shard)
	}
	s := compress.Step{Number: g.Steps(), By: 1 / n, Whole: w.Whole}
	from := scaled(gradient, b.Measure(c, w, func() float64 { return allreduce.SquaredNorm(allreduce.Of(gradient)) }))
	g.meanRows.summer.Begin(c, s.Number)
	if err := sumMean(ctx, g, c, s, mean, from); err != nil {
		return err
	}
	if by, again := b.Judge(); again {
		from = scaled(gradient, by)
		if err := sumMean(ctx, g, c, s, mean, from); err != nil {
			return err
		}
	}
	if from, single := any(from).([]float32); single && g.Choice().Due() {
		return g.Choice().Look(ctx, s, compress.AsMatrix(any(mean).([]float32), from))
	}
	return nil
}

// sumMean sums a gradient, and at the same time the norms of its Bound.
func sumMean[T float32 | float64](ctx context.Context, g *Group, c *allreduce.Comm, s compress.Step, mean, from []T) (err error) {
	if from, single := any(from).([]float32); single && g.Method() != nil {
		norms := g.meanBound.StartNorms(c)
		return cmp.Or(g.Method().Sum(ctx, c, s, compress.AsMatrix(any(mean).([]float32), from)), norms(ctx))
	}
	sum, norms := allreduce.Into{To: allreduce.Of(mean), From: allreduce.Of(from), By: s.By}, g.meanBound.Norms()
	switch done, err := g.meanRows.sum(ctx, sum); {
	case err != nil:
		return err
	case done:
		return g.meanBound.StartNorms(c)(ctx)
	}
	if len(norms) > 0 && c.Choice(sum.To) == allreduce.Shared && g.Choice().Exact() { // the peers synchronize once
		return c.SumEach(ctx, []allreduce.Into{sum, norms[0]})
	}
	for _, w := range allreduce.StartWith(c, sum, norms) {
		err = cmp.Or(err, w.Wait(ctx)) // all of them: until then the communicator uses their memory
	}
	return err
}

// reduce is one attempt to reduce the step. It returns false without an error if the peers must make their
// states equal first (member.share).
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
	if m.sampler.Void() {
		return true, nil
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
	if !m.sampler.Void() && m.replica.choice.Keep(m.sampler.Whole()) { // the codec is to change, and must send its residuals first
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
	if err := m.disk.save(m); err != nil {
		m.cfg.Logger.Warn("no checkpoint", zap.Uint64("steps", m.sampler.Steps), zap.Error(err))
	}
}

// beginShards starts a call of Shards. nothing is true if that call has nothing to yield.
//
// A program may call Shards once for each epoch. Sampler.Calls counts this program's calls; Sampler.Call is
// the call that the group is in, agreed in member.share. A peer that joined or resumed later is behind in its
// count: its first call lasts until the group's current call ends, and the calls that the group has finished
// begin no new loop.
func (g *Group) beginShards(s Samples) (nothing bool, err error) {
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
	for _, f := range g.features {
		if err := f.checkSamples(&s); err != nil {
			return false, incompatible{err}
		}
	}
	if sm.State == nil && g.sharedAs != "" {
		return false, errors.New("elastic: Shards after a Commit without it: a loop takes all of its samples from Shards, or none")
	}
	g.endPrelude()
	if err := sm.Begin(sampler.Samples(s)); err != nil || sm.Calls == 1 {
		return false, err
	}
	if (sm.Calls <= sm.Call && !g.overtaken) || g.ending.Left() {
		return g.ending.Left() || g.ending.Over(), nil
	}
	g.overtaken = false
	sm.Call = max(sm.Call, sm.Calls)
	publishCall(&g.member)
	was := g.ending.Over()
	g.ending.Again()
	g.views.setLast(nil)
	if gen := g.current(); was && gen.comm.Err() != nil { // the rendezvous replaces no broken ring after the end
		g.node().Renew(gen.view.Epoch)
	}
	g.emit(event.Event{Kind: event.Again, Steps: sm.Steps})
	return false, nil
}

var errUncommitted = errors.New("elastic: the loop asks for samples of the next step but has not committed the last one (Step, or Commit, after the last pass)")

// nextPass returns the next pass. more is false at the end of the run, when all
// peers have committed the last step.
func (g *Group) nextPass(ctx context.Context) (s Shard, more bool, err error) {
	defer g.setPhase(Computing)
	switch {
	case !g.sampler.Next.Taken:
		g.setPhase(Waiting)
		if more, err := g.takeStep(ctx); !more {
			return Shard{}, false, err
		}
	case !g.sampler.Accumulating():
		if err := g.endPasses(ctx); err != nil || g.sampler.Next.Taken {
			return Shard{}, false, cmp.Or(err, errUncommitted)
		}
		return g.nextPass(ctx)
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

// takeStep begins this peer's part of the next step. It returns false at the end of the run. It loops because a
// peer that was excluded just when it committed the last step may get the state of the others, and find that
// steps are left.
func (g *Group) takeStep(ctx context.Context) (more bool, err error) {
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
			if !g.sampler.Void() || !g.sampler.Rule.Restart {
				return true, nil
			}

			// This program would sum before Commit, and the step has no samples to divide by.
			if _, err := g.Commit(ctx, nil, nil); err != nil {
				return false, err
			}
			continue
		}
		g.ending.Finish(true)
		if ended, err := g.end(ctx, gen); ended || err != nil {
			return false, err
		}
	}
}

// Accumulating reports whether this peer has passes left in the current step. If so, the loop keeps
// accumulating gradients and does not call Commit yet.
func (g *Group) Accumulating() bool { return g.sampler.Accumulating() }

// Early lets a program overlap the all-reduce with its backward pass. It returns the arguments that Commit
// would now pass to reduce: the communicator and the weights of the current step. The caller may then start
// the step's collectives before Commit. ok is false if nothing can start yet: more passes follow, or there
// is no open ring whose peers have made their states equal. Then reduce starts all collectives.
//
// Collectives that were started early belong to their communicator. If reduce gets the same communicator,
// they are part of the step: reduce starts the remaining ones and waits for all. If it gets another, the
// generation has changed: the old collectives soon end, with or without an error, their results are void,
// and reduce starts all of them again. So all peers start the same collectives in the same order on every
// communicator, however many each peer starts early.
//
// Early does not block. Another goroutine may call it while the training goroutine waits for that one.
func (g *Group) Early() (c *allreduce.Comm, w Weights, ok bool) {
	if g.sampler.Accumulating() {
		return nil, Weights{}, false
	}
	return g.EarlyRound()
}

// EarlyRound is Early for collectives that need not wait for this peer's last pass, such as those of local
// steps: ok can be true while passes are left.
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
// for prefetching: only what Shards yields counts. Call it from the training goroutine.
func Upcoming(g *Group, n int) []int { return slices.Concat(UpcomingPasses(g, n)...) }

// UpcomingPasses is Upcoming, with the samples of each pass apart.
func UpcomingPasses(g *Group, n int) [][]int {
	if g.sampler.State == nil || g.Rank() < 0 {
		return nil
	}
	return g.sampler.Upcoming(g.Rank(), g.Size(), n)
}

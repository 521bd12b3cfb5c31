package elastic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/ending"
	"github.com/ringrun/ringrun/elastic/internal/evaluation"
	"github.com/ringrun/ringrun/elastic/internal/session"
)

// This feature (see features.go) evaluates a model over the ring. Package evaluation has the protocol, and this file runs it.

// Sum divides an evaluation among the peers. It calls add for batches of s.Batch consecutive samples out of s.Count,
// and sets sums to the total over all batches, with the same bits on every peer. Of the other fields of s only Set and Private count.
// add gets a zeroed slice of the length of sums, and adds the results of its samples to it.
//
// Each sample counts once, whichever peers come and go. add may be called again for the batches of a peer that has
// died. So if it writes predictions, it should name a file after its first sample, and create that by renaming.
//
// With s.Set each named set has s.Count samples of its own, and the total is over all sets. It lacks a set that has no
// peer at that time, and a warning names that set; so count the samples in one of the sums. In a run with named sets, a
// Sum without s.Set sends nothing: each peer computes all its samples, and gets their total. Sums over sets are masked; see
// Config.Secure. They are then NaN if too few sets take part, or if a peer is lost while they are added up.
//
// With a privacy budget, a Sum sends nothing, since its results have no noise: each peer gets the total of its own samples.
// A Sum before the first Shards must have the budget in s.Private, unless Group.Sets has had it.
//
// All peers call Sum, outside of a loop over Shards. A program need not train at all. On a newcomer that passes
// through the epochs that it has missed, Sum leaves zeros; see EpochEnded. Sum returns ErrDrained if this peer was
// drained, and ErrOver if the run has ended without it; the program returns these errors to Run.
func (g *Group) Sum(ctx context.Context, s Samples, sums []float64, add func(samples []int, sums []float64) error) error {
	compute := func(from, to int) (Summand, error) {
		samples := make([]int, to-from)
		for i := range samples {
			samples[i] = from + i
		}
		part := Summand{Sums: make([]float64, len(sums))}
		return part, add(samples, part.Sums)
	}

	clear(sums)
	if g.replica.keepsData() && s.Set == "" && s.Batch > 0 {
		total, err := sumOwn(s, compute)
		copy(sums, total.Sums)
		return err
	}

	total, _, err := SumNamed(ctx, g, fmt.Sprint(len(sums)), s, compute)
	copy(sums, total.Sums)
	return err
}

// SumNamed is Group.Sum for adapters that learn the shape of the result only from computing a batch. name identifies
// the call among the peers. ok is false if this peer is behind the run, and has skipped the sum.
func SumNamed(ctx context.Context, g *Group, name string, s Samples, compute func(from, to int) (Summand, error)) (total Summand, ok bool, err error) {
	if err := g.declareBudget(s); err != nil {
		return Summand{}, false, err
	}
	if g.sealed.hasBudget && s.Batch > 0 {
		total, err := sumOwn(s, compute)
		return total, err == nil, err
	}

	total, ok, err = sumOverRing(ctx, g, name, s, compute)
	if gen := g.current(); ok && s.Count > 0 && gen != nil && len(gen.view.Peers) > 1 {
		g.sealed.hasSentSum = true
		if s.Set == "" && !g.replica.keepsData() {
			g.sealed.hasSentUnnamedSum = true
		}
	}
	return total, ok, err
}

// sumOverRing is SumNamed without a privacy budget.
func sumOverRing(ctx context.Context, g *Group, name string, s Samples, compute func(from, to int) (Summand, error)) (total Summand, ok bool, err error) {
	switch {
	case s.Count < 0 || s.Batch < 1:
		return Summand{}, false, fmt.Errorf("elastic: cannot compute a Sum of %d samples in batches of %d: set Samples.Count and Samples.Batch", s.Count, s.Batch)
	case g.inShards || g.summing.wanted != nil:
		return Summand{}, false, errors.New("elastic: Sum inside a loop over Shards, or inside another Sum: call Shards once for each epoch, and Sum after it")
	case s.Count == 0 && s.Set == "":
		return Summand{}, true, nil
	}

	g.declareSet(s)
	if behind, err := g.summing.prepare(ctx); behind || err != nil {
		return Summand{}, false, err
	}

	task := &sumTask{key: g.summing.nextKey(name, s), compute: compute}
	if s.Set != "" {
		task.bySets = &setSum{samples: s, compute: compute}
	}
	if err := g.summing.run(ctx, task); err != nil {
		return Summand{}, false, err
	}
	result, ok := g.summing.book.Total(task.key)
	return Summand{Sums: slices.Clone(result.Sums), Shape: result.Shape}, ok, nil
}

// summing is the state of the feature.
type summing struct {
	noHooks
	m    *member
	book evaluation.Book

	wanted   *sumTask       // the call of Sum in progress, or nil
	steps    uint64         // training steps before the calls that are counted below
	ordinals map[string]int // calls of Sum, by name
	returned int            // calls of Sum that have returned
}

// A sumTask is one call of Sum.
type sumTask struct {
	key     evaluation.Key
	compute func(from, to int) (Summand, error)
	began   time.Time
	bySets  *setSum // nil without Samples.Set
}

// Peers compute for this long between two rounds. The time doubles from round to round, so that a short evaluation
// follows the peers' speeds and a long one rarely waits. No peer joins or leaves before the longest time has passed.
const (
	firstSumRound   = 50 * time.Millisecond
	longestSumRound = time.Second
)

func (s *summing) attach(m *member) feature {
	s.m = m
	return s
}

func (s *summing) fillStatus(_ *generation, mine *status) {
	mine.Summing = s.wanted != nil
	if s.steps == s.m.sampler.Steps {
		mine.Summed = s.returned
	}
}

// attend takes part in the sum that other peers are in. They may need a total that this peer has.
func (s *summing) attend(ctx context.Context, gen *generation, all []status) error {
	if s.wanted != nil || !slices.ContainsFunc(all, func(st status) bool { return st.Summing }) {
		return nil
	}
	return s.rounds(ctx, gen, nil)
}

// prepare brings this peer to a point at which it can use the ring, and reports whether it is behind the run.
func (s *summing) prepare(ctx context.Context) (behind bool, err error) {
	m := s.m
	switch {
	case m.sampler.State == nil && m.syncedID == "":
		m.prelude.active = true
	case m.sampler.State != nil && !m.sampler.Rule.Guided && !m.ending.Over(): // the program has left its loop early
		err = m.finish(ctx)
	}
	return m.sampler.Calls < m.sampler.Call && !m.sampler.Rule.Guided && !m.overtaken && !m.ending.Left(), err
}

// nextKey counts a call of Sum.
func (s *summing) nextKey(name string, samples Samples) evaluation.Key {
	if steps := s.m.sampler.Steps; s.ordinals == nil || s.steps != steps {
		s.steps = steps
		s.ordinals = map[string]int{}
		s.returned = 0
		s.book.Forget(steps)
	}

	s.ordinals[name]++
	if samples.Set != "" {
		return evaluation.Key{Steps: s.steps, Name: name, Ordinal: s.ordinals[name] - 1, Count: 1, Batch: 1, BySets: true}
	}
	return evaluation.Key{Steps: s.steps, Name: name, Ordinal: s.ordinals[name] - 1, Count: samples.Count, Batch: samples.Batch}
}

// run returns when the book has the total of a task, or the run has gone on without this peer.
func (s *summing) run(ctx context.Context, task *sumTask) error {
	m := s.m
	task.began = time.Now()
	s.wanted = task
	defer func() {
		s.wanted = nil
		s.returned++
	}()
	if _, complete := s.book.Total(task.key); complete {
		return nil
	}
	if m.ending.Gone && !m.ending.Left() {
		return s.alone(task)
	}

	together, release := s.holdRing(ctx)
	defer release()
	defer m.setPhase(m.setPhase(Waiting))

	err := s.withOthers(together, task)
	var lost noRing
	switch {
	case !errors.As(err, &lost):
		return err
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, errBegun) && m.prelude.metAs == "":
		return nil
	case errors.Is(err, ErrDrained):
		m.withdraw()
		return ErrDrained
	case errors.Is(err, errBegun), m.ending.Phase() == ending.Complete: // this peer has the right state
		return s.alone(task)
	}
	return lost.error
}

// A noRing error reports that this peer cannot get a ring for its sum.
type noRing struct{ error }

func (e noRing) Unwrap() error { return e.error }

// holdRing keeps a ring open after the end of a call of Shards, until release is called. The other peers may have left
// by then, so the returned context ends if no ring opens.
func (s *summing) holdRing(ctx context.Context) (together context.Context, release func()) {
	m := s.m
	if m.ending.Phase() != ending.Complete {
		return ctx, func() {}
	}

	m.ending.Saving(true)
	if gen := m.current(); gen.comm.Err() != nil {
		m.node().Renew(gen.view.Epoch)
	}

	together, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { m.cancelWithoutRing(together, 2*lingerTime, cancel) })
	return together, func() {
		cancel()
		watching.Wait()
		m.ending.Saving(false)
		m.overtaken = m.sampler.Calls < m.sampler.Call
	}
}

// withOthers holds a session on each ring until one session ends.
func (s *summing) withOthers(ctx context.Context, task *sumTask) error {
	for {
		gen, err := s.m.awaitGeneration(ctx)
		if err != nil {
			return noRing{err}
		}

		if s.m.sampler.Steps == task.key.Steps {
			err = s.rounds(ctx, gen, task)
		} else { // this peer was left out for a while, and has a later model now
			err = s.rounds(ctx, gen, nil)
		}
		if gen.comm.Err() == nil || !(retryable(ctx, err) || mismatched(ctx, gen, err)) {
			return err
		}
	}
}

// rounds takes part in one session. task is nil on a peer that only attends.
func (s *summing) rounds(ctx context.Context, gen *generation, task *sumTask) error {
	// No other protocol begins with this collective, so a peer that is doing something else causes a mismatch.
	if err := gen.comm.AllReduce(ctx, allreduce.Of(make([]int32, 3)), allreduce.Min); err != nil {
		return err
	}

	talks := s.book.Open(nil)
	if task != nil {
		talks = s.book.Open(&task.key)
	}

	for period := firstSumRound; ; period = min(2*period, longestSumRound) {
		mine := talks.Message()
		leaves := false
		if task != nil && time.Since(task.began) > longestSumRound && (s.m.sampler.Settled() || s.m.prelude.active) {
			r := s.m.newReport(gen)
			leaves = r.Leaving
			mine.Changes = r.urgent()
		}

		all, err := gatherMessages(ctx, gen, mine)
		if err != nil {
			return err
		}
		if err := s.m.dismissUnlike(ctx, gen, "Sum: a batch gives", shapesOf(all)); err != nil {
			return err
		}
		todo, more, err := talks.Receive(all, gen.rank, session.FirstOwner(gen.view))
		if err != nil {
			return fmt.Errorf("elastic: Sum: %w", err)
		}
		if !more {
			return nil
		}

		if slices.ContainsFunc(all, func(m evaluation.Message) bool { return m.Changes }) {
			s.m.noteLeavers(gen)
			gen.retire()
			if leaves {
				return noRing{ErrDrained}
			}
			return gen.abort("a peer joins or leaves")
		}
		if key, due := talks.Unsettled(); due {
			err = s.settle(ctx, gen, task, key)
		} else {
			err = s.compute(task, todo, period)
		}
		if err != nil {
			return err
		}
	}
}

// settle takes part in a sum by sets, with samples if it is the one that this peer has asked for.
func (s *summing) settle(ctx context.Context, gen *generation, task *sumTask, key evaluation.Key) error {
	own := new(setSum)
	if task != nil && task.key == key {
		own = task.bySets
	}

	total, err := own.total(ctx, s.m, gen)
	if err == nil {
		s.book.Settle(key, evaluation.Result{Sums: total.Sums, Shape: total.Shape})
	}
	return err
}

func gatherMessages(ctx context.Context, gen *generation, mine evaluation.Message) ([]evaluation.Message, error) {
	blobs, err := gen.comm.Gather(ctx, mine.Encode())
	if err != nil {
		return nil, err
	}

	all := make([]evaluation.Message, len(blobs))
	for rank, b := range blobs {
		if all[rank], err = evaluation.Parse(b); err != nil {
			return nil, fmt.Errorf("elastic: Sum: the message of %s: %w", gen.view.Peers[rank].ID, err)
		}
	}
	return all, nil
}

// shapesOf describes the new results in each peer's message, if all messages are about the same sum.
func shapesOf(all []evaluation.Message) []string {
	shapes := make([]string, len(all))
	for rank, m := range all {
		if m.About == nil || *m.About != *all[0].About {
			return nil
		}
		if len(m.Own.Batches) > 0 {
			shapes[rank] = describeShape(len(m.Own.Sums), m.Own.Shape)
		}
	}
	return shapes
}

// compute computes batches until a period is over, and at least one.
func (s *summing) compute(task *sumTask, todo evaluation.Spans, period time.Duration) error {
	defer s.m.setPhase(s.m.setPhase(Computing))

	began := time.Now()
	for batch := range todo.All() {
		from := batch * task.key.Batch
		part, err := task.compute(from, from+min(task.key.Batch, task.key.Count-from))
		if err != nil {
			return err
		}
		if err := s.book.Add(task.key, batch, evaluation.Result{Sums: part.Sums, Shape: part.Shape}); err != nil {
			return fmt.Errorf("elastic: Sum: %w", err)
		}
		if time.Since(began) >= period {
			break
		}
	}
	return nil
}

// alone completes a sum without the other peers.
func (s *summing) alone(task *sumTask) error {
	if task.bySets != nil {
		s.m.warnOfSets(fmt.Sprintf("the evaluation after step %d has only set %s: the other peers are gone", task.key.Steps, task.bySets.samples.Set))
		total, err := task.bySets.part(0, 1)
		s.book.Settle(task.key, evaluation.Result{Sums: total.Sums, Shape: total.Shape})
		return err
	}

	talks := s.book.Open(&task.key)
	for {
		todo, more, err := talks.Receive([]evaluation.Message{talks.Message()}, 0, 0)
		if err != nil || !more {
			return err
		}
		if err := s.compute(task, todo, longestSumRound); err != nil {
			return err
		}
	}
}

package elastic

import (
	"context"
	"errors"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
)

// A Guide is for adapters of programs whose loops ringrun does not control, as those of PyTorch scripts. Such a program
// chooses the batch of each step itself, and can repeat a step that has lost a peer. So its batches are those of one
// process, whichever peers come and go. No peer is ever left out of a step for being slow.
//
//	Meet ─▶ Enter ─▶ Begin ─▶ Claim ─▶ Group.Commit, with Record in its apply function
//	                   ▲                    │
//	                   └───── Abandon, if apply has failed on purpose
//
// Its methods must be called from the training goroutine.
type Guide struct{ g *Group }

// GuideOf is for adapters: it returns the Guide of a group.
func GuideOf(g *Group) Guide { return Guide{g} }

// guiding is the state of this feature (see features.go).
type guiding struct {
	noHooks
	m *member

	// interrupted is set if a peer had a gradient when the generation began. That peer is past the collectives that
	// come before Commit, so no peer may run these until the step has ended.
	interrupted bool

	// ended is set from EndEpoch until the next step.
	ended bool

	// choosesRounds is set by ChooseRounds.
	choosesRounds bool
}

func (d *guiding) attach(m *member) feature {
	d.m = m
	return d
}

func (d *guiding) fillStatus(_ *generation, s *status) {
	s.Guided = d.m.sampler.Rule.Guided
}

func (d *guiding) afterSync(_ context.Context, _ *generation, all []status, _ bool) error {
	d.interrupted = slices.ContainsFunc(all, func(s status) bool { return s.HasGradient && s.Steps == d.m.sampler.Steps })
	return nil
}

// Meet waits for the initial peers, and gives all the State of one, before the program has named its samples. It
// returns false on a newcomer, which stays outside of the group.
func (d Guide) Meet(ctx context.Context) (met bool, err error) {
	d.g.prelude.active = true
	if d.g.current() == nil && d.g.node().Outside(ctx) {
		return false, nil
	}

	_, err = d.g.awaitGeneration(ctx)
	if errors.Is(err, errBegun) {
		return false, nil
	}
	return err == nil, err
}

// Enter names the samples, resumes from a checkpoint, and gives all peers the same State. A newcomer is admitted here.
func (d Guide) Enter(ctx context.Context, s Samples) error {
	g := d.g
	g.sampler.Rule.Guided = true
	if _, err := g.beginShards(s); err != nil {
		return err
	}
	g.sampler.Calls = 0

	defer g.setPhase(g.setPhase(Waiting))
	_, err := g.awaitGeneration(ctx)
	return err
}

// ChooseRounds declares that the program can take local steps. Each step of the Guide is then a
// round, which the program divides and ends itself. Call it before Enter.
func (d Guide) ChooseRounds() {
	d.g.guiding.choosesRounds = true
	d.g.sampler.Rule.Local = true
}

// RoundLength returns the number of local steps for the round after Begin. planned is the number of local steps in the
// whole training, or 0 if that is unknown. With AutoLocal it limits the result, so that the training has enough rounds.
func (d Guide) RoundLength(planned int) int {
	st := *d.g.sampler.State
	st.Samples.Steps = uint64(planned)
	return st.RoundLength()
}

// ShouldEndRound reports whether the round in progress is lost, or delays a drain or a change of the view. The peers may
// learn that after different local steps.
func (d Guide) ShouldEndRound() bool {
	return d.Comm() == nil || d.g.expectsChange(d.g.current())
}

// Begin waits until all peers have the same State, and returns this peer's rank, and the weights by which the ranks
// divide the next batch. shares is nil if other peers have divided that batch in an earlier view.
func (d Guide) Begin(ctx context.Context) (rank int, shares []int, err error) {
	g := d.g
	g.setPhase(Waiting)
	defer g.setPhase(Computing)

	gen, err := g.awaitGeneration(ctx)
	if err != nil || g.guiding.interrupted {
		return 0, nil, err
	}
	return gen.rank, g.sampler.Shares(len(gen.view.Peers)), nil
}

// Comm returns the communicator for collectives between Begin and Claim, or nil if this step can have none.
func (d Guide) Comm() *allreduce.Comm {
	gen := d.g.current()
	if gen == nil || !gen.stateSynced || gen.comm.Err() != nil || d.g.guiding.interrupted {
		return nil
	}
	return gen.comm
}

// Waiting makes the time until done is called count as waiting for other peers, and not as computing. It is for the
// collectives on Comm.
func (d Guide) Waiting() (done func()) {
	was := d.g.setPhase(Waiting)
	return func() { d.g.setPhase(was) }
}

// Claim sets this peer's weight in the step. All peers pass the same w.Total and w.Whole.
func (d Guide) Claim(w Weights) {
	g := d.g
	if g.guiding.ended {
		g.guiding.ended = false
		g.emit(event.Event{Kind: event.Again, Steps: g.sampler.Steps})
	}
	g.sampler.Claim(sampler.Weights(w))
}

// A GuidedBatch describes what a step of a Guide has consumed.
type GuidedBatch struct {
	// Foreign is set if the batch is not of the samples that were given to Enter.
	Foreign bool
	// Epoch, First and Size are the batch that the program has asked for: Size positions in the shuffled order of
	// that epoch, starting at First.
	Epoch, First, Size int
	// Parts has the positions that each rank has contributed.
	Parts [][]int
	// Steps is the number of local steps, if the batch is that of a whole round; see ChooseRounds.
	Steps int
}

// Record notes the batch of the step that is being applied.
func (d Guide) Record(b GuidedBatch) {
	d.g.guiding.interrupted = false
	d.g.sampler.Record(sampler.Batch(b))
}

// Sets returns the named sets of the run, and the ranks of the peers that hold the set of this one.
func (d Guide) Sets() (sets []Set, holders []int) {
	return d.g.monitor.knownSets(), d.g.sampler.Holders(d.g.sampler.Local.Name)
}

// SavesCopy reports whether this peer writes results for its own site, besides the peer that writes those of the run.
func (d Guide) SavesCopy() bool { return d.g.lastOrCurrent().savesCopy }

// EndStream reports, before Group.Commit, how many samples this peer's stream has in this epoch.
func (d Guide) EndStream(length int) { d.g.sampler.EndStream(length) }

// Draw returns this peer's secret samples for a step with Samples.Private. They hold while the peers of its set stay the
// same. The program clips their gradients itself.
func (d Guide) Draw() []int { return d.g.sampler.Draw(d.g.syncedView.Rank(d.g.syncedID)) }

// Due returns how many samples the peers should have computed of the batch that is being applied. Named sets may be
// absent, and streams may have ended; last is set if all have.
func (d Guide) Due(b GuidedBatch) (samples int, last bool) {
	s := &d.g.sampler
	return s.Due(sampler.Batch(b)), s.State.Layout().Streams() && s.StreamsEnd(b.Epoch, b.First+b.Size)
}

// Masks reports whether the sums of the steps are secure ones. It is known after Enter, and can change when a set joins.
func (d Guide) Masks() bool { return d.g.lastOrCurrent().masks != nil }

// IsInterrupted reports, in the reduce function of Commit, whether the peers have changed since the batch was divided, and
// none has sent its input. With masks or noise, only such a step can be abandoned and repeated.
func (d Guide) IsInterrupted() bool {
	return d.g.guiding.interrupted && d.g.spentStep != d.g.sampler.Steps+1
}

// IsDropped reports there whether the samples of the step count as missed, because they cannot be in a secure or private sum.
func (d Guide) IsDropped() bool { return d.g.sampler.Next.Dropped }

// SumSets is Group.Sum with a named set, for the apply function of Commit. A ring that breaks is not replaced. With a
// privacy budget it sends nothing.
func (d Guide) SumSets(ctx context.Context, s Samples, compute func(from, to int) (Summand, error)) (Summand, error) {
	if d.g.sealed.hasBudget {
		return sumOwn(s, compute)
	}
	return (&setSum{samples: s, compute: compute}).total(ctx, &d.g.member, d.g.lastOrCurrent())
}

// Abandon forgets a step that the program has not applied, or has undone.
func (d Guide) Abandon() {
	d.g.guiding.interrupted = false
	d.g.replica.applying = false
	d.g.clashes.count = 0
	d.g.sampler.Next = sampler.Step{}
}

// EndEpoch checks that the peers have equal states; if not, the next Begin deals with that. All peers call it directly
// after the last Commit of an epoch.
func (d Guide) EndEpoch(ctx context.Context) error {
	g := d.g
	g.guiding.ended = true
	g.emit(event.Event{Kind: event.Complete, Steps: g.sampler.Steps})

	comm := d.Comm()
	if comm == nil || comm.Size() == 1 {
		return nil
	}

	gen := g.current()
	mine := g.newReport(gen)
	for _, f := range g.features {
		if err := f.fillLastReport(&mine); err != nil {
			return err
		}
	}

	defer g.setPhase(g.setPhase(Waiting))
	all := mine.summary()
	err := comm.AllReduce(ctx, allreduce.Of(all), allreduce.Max)
	if err != nil && comm.Err() != nil && ctx.Err() == nil { // the next generation compares the states anyway
		return nil
	}
	if err == nil && all.differ() {
		gen.stateSynced = false
	}
	return err
}

// WritesResult reports whether this peer is the first to try writing the results of the run.
func (d Guide) WritesResult() bool { return d.g.lastOrCurrent().writesResult() }

// Draining returns a channel that is closed when this peer is asked to leave. Any goroutine may call it.
func (d Guide) Draining() <-chan struct{} { return d.g.drained.Done() }

// Withdraw makes this peer leave between two steps, without waiting for the next one.
func (d Guide) Withdraw() { d.g.withdraw() }

// Failure returns the error with which the training function is to end. If intact is set, the State is that of the
// last committed step, and goes into a last checkpoint. If final is set, the worker is not replaced.
func (d Guide) Failure(err error, intact, final bool) error {
	d.g.replica.intact = intact
	if final {
		return incompatible{err}
	}
	return err
}

// Judge decides which peers leave the run because their programs differ. All peers call it in the same step, with the same
// kinds; it sends nothing. kinds has a number for each rank, which is equal for peers that agree, and negative for a peer
// that has nothing to compare.
//
// It returns this peer's rank, the rank of a peer whose kind stays, and a sentence that names the peers that must leave.
// prevailing is -1 if all must.
func (d Guide) Judge(kinds []int) (rank, prevailing int, outcome string) {
	v := d.g.standings.judge(kinds)
	return d.g.standings.rank, v.prevailing, v.outcome
}

// ExplainRounding returns the cause and the remedy if the CPU architectures of the peers account for their kinds (see
// Judge), and otherwise "". With nil kinds it compares this peer with those whose State it has received. It sends nothing.
func (d Guide) ExplainRounding(kinds []int) string {
	s := d.g.standings
	if kinds == nil {
		kinds = s.kindsAgainstState()
	}
	return explainRounding(s.architectures, kinds)
}

// Insist reports that a collective has failed with allreduce.ErrMismatch, and that the program cannot do without it. In the
// next generation either the peers that insist leave the run, or the others; see Judge. complaint is for their error.
func (d Guide) Insist(complaint string) { d.g.clashes.complaint = complaint }

// CountBatches declares that each position passed to Record is a whole batch, whose size ringrun does not know. The
// status and ringbench report then count batches instead of samples. Call it before Enter.
func (d Guide) CountBatches() { d.g.monitor.work.inBatches.Store(true) }

// Measured reports whether ringbench report has started this run only to time it. Such a run should save no model.
func (d Guide) Measured() bool { return d.g.cfg.measured }

// Describe passes on what the program knows of its loop, for the next steps of a measured run. The epoch, its work and the
// parts of a batch count only in a Lockstep; otherwise they follow from the samples.
func (d Guide) Describe(c event.Course) { d.g.monitor.work.described = c }

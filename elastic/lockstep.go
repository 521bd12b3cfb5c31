package elastic

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/elastic/internal/ending"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/membership"
)

// A Lockstep is for adapters of programs that run the same code for every batch on every peer, and update their weights
// themselves. A step is a stretch of that code, with some exchanges in it. It cannot be undone or repeated, so the State
// is only taken between steps, and an exchange that loses a peer is repeated where it stands; see lockstep_turns.go.
//
// The steps come in calls of an iterator, usually one for each epoch. Between two calls the program may change the State,
// and not alike on all peers: it may add randomly initialized weights. All peers then get the State of one.
//
//	Enter ─▶ Begin ─▶ Exchange, … ─▶ Commit ─▶ EndSteps ─▶ Begin ─▶ the program's own code ─▶ BeginCall
//	           ▲                       │                                                        │
//	           └───────────────────────┴────────────────────────────────────────────────────────┘
//
// Its methods must be called from the training goroutine, or from one that this waits for.
type Lockstep struct{ g *Group }

// A LockstepProgram is the program of a Lockstep.
type LockstepProgram interface {
	// Position returns the place of the State, and the call in which a newcomer should Enter; see CurrentCall.
	Position() (at Place, admitIn int)

	// Resumed is called after the State has loaded a checkpoint. note is what Annotate has added to that, or nil.
	// hasOtherOptions is set if the program's numeric options differ from those with which it was written.
	Resumed(note []byte, hasOtherOptions bool)
}

// LockstepOf is for adapters: it makes a group follow a program. Call it once, before the group is used.
func LockstepOf(g *Group, program LockstepProgram) Lockstep {
	g.lockstep.program = program
	g.writesAfterCommit = true
	g.sampler.Rule.Restart = true
	g.sampler.Rule.LearnsBatch = true
	GuideOf(g).CountBatches()
	return Lockstep{g}
}

// lockstep is the state of this feature (see features.go).
type lockstep struct {
	noHooks
	m *member

	// program is nil unless the peer has a Lockstep.
	program LockstepProgram

	// synced is the last generation in which this peer has got the group's state.
	synced *generation
	// mayDiffer is set from the start of a call, or from Equalize, until the next step is committed.
	mayDiffer bool
	// lacksState is set while the peer waits for another State at such a place; see standing.
	lacksState bool
	// unended is the generation of a committed step whose end is postponed, or nil.
	unended *generation

	turns turns
}

func (l *lockstep) attach(m *member) feature {
	l.m = m
	return l
}

func (l *lockstep) fillStatus(gen *generation, s *status) {
	if l.program == nil {
		return
	}

	at, _ := l.program.Position()
	s.Call = at.Call
	s.Standing = l.turns.standing(at)
	s.Standing.LacksState = l.lacksState
	s.InStep = s.Standing.Exchange > 0

	// States may differ for good reasons: after a repeated exchange, or in what only one peer has evaluated. So only the
	// hashes in the reports show that peers have diverged, and those lead here without a new generation.
	s.Unsettled = gen != l.synced || l.mayDiffer || l.m.guiding.choosesRounds
}

func (l *lockstep) readStatuses(gen *generation, _ []status, p plan) error {
	l.lacksState = l.mayDiffer && p.Needs[gen.rank]
	return nil
}

func (l *lockstep) afterTransfer(context.Context, *generation, []status, plan) error {
	l.lacksState = false
	if l.program != nil {
		_, l.m.admitIn = l.program.Position()
	}
	return nil
}

func (l *lockstep) afterSync(_ context.Context, gen *generation, all []status, _ bool) error {
	l.synced = gen

	// A peer that has missed steps is a junior from now on, and not only from the next statuses.
	steps := l.m.sampler.Steps
	for rank, s := range all {
		if own := &l.m.standings.seniorities[rank]; l.program != nil && (s.Steps < steps || !s.WasShared) {
			own.Joined = max(own.Joined, steps)
		}
	}
	return nil
}

func (l *lockstep) readCheckpoint(h checkpoint.Header) {
	if l.program != nil {
		l.program.Resumed(l.m.disk.NoteOf(h), l.m.disk.changed != "")
	}
}

// postponesEnd leaves the end of a committed step to endStep, since the program may leave its loop first.
func (l *lockstep) postponesEnd(gen *generation) bool {
	if l.program != nil {
		l.unended = gen
	}
	return l.program != nil
}

func (l *lockstep) endStep(ctx context.Context) error {
	gen := l.unended
	if gen == nil {
		return nil
	}

	l.unended = nil
	defer l.m.setPhase(l.m.setPhase(Applying))
	return l.m.endStep(ctx, gen)
}

// An Identity is what a group compares when it admits a peer or chooses a checkpoint.
type Identity struct {
	// Batches is the Count of the Samples for Guide.Enter.
	Batches int `json:"batches"`
	// Digest is the argument of Group.SetDigest.
	Digest []byte `json:"digest"`
}

// Meet is Guide.Meet for a program that must know where its run begins before it has shown its model. It also returns the
// identity of the most advanced checkpoint of any initial peer, whatever its model, or nil if there is none.
func (s Lockstep) Meet(ctx context.Context) (resumes *Identity, met bool, err error) {
	type offer struct {
		Begun    string
		Steps    uint64
		Identity *Identity
	}

	var mine offer
	anyModel := func([]byte) error { return nil }
	if h, found := peekCheckpoint(s.g, anyModel, func(io.Reader) error { return nil }); found {
		mine = offer{h.Begun, h.Steps, &Identity{Batches: h.Count, Digest: h.Digest}}
	}

	guide := GuideOf(s.g)
	for {
		if met, err := guide.Meet(ctx); !met {
			return nil, false, err
		}
		comm := guide.Comm()
		if comm == nil {
			continue
		}

		all, err := gatherJSON(ctx, comm, mine)
		if err != nil && comm.Err() != nil && ctx.Err() == nil {
			continue
		}
		if err != nil {
			return nil, false, err
		}

		furthest := slices.MaxFunc(all, func(a, b offer) int {
			return cmp.Or(cmp.Compare(a.Begun, b.Begun), cmp.Compare(a.Steps, b.Steps))
		})
		return furthest.Identity, true, nil
	}
}

// BeginCall compares a hash of the States of the peers. If they differ, the next Begin makes them equal. A peer that has
// already loaded a State of this call must not call it.
func (s Lockstep) BeginCall(ctx context.Context, hash uint64) error {
	g := s.g
	g.lockstep.mayDiffer = true
	_, g.admitIn = g.lockstep.program.Position()
	publishCall(&g.member)
	for _, f := range g.features {
		if err := f.beforeCall(ctx); err != nil {
			return err
		}
	}

	comm := GuideOf(g).Comm()
	if comm == nil || comm.Size() == 1 {
		return nil
	}
	gen := g.current()

	// The maximum of the inverted hashes gives their minimum.
	defer g.setPhase(g.setPhase(Waiting))
	extremes := []uint64{hash, ^hash}
	err := comm.AllReduce(ctx, allreduce.Of(extremes), allreduce.Max)
	if retryable(ctx, err) || mismatched(ctx, gen, err) { // the next generation compares the states anyway
		return nil
	}
	if err == nil && extremes[0] != ^extremes[1] {
		gen.stateSynced = false
	}
	return err
}

// Begin is called between two steps. It usually waits until all peers have the same State. After a broken ring it may
// return without that, so that this peer catches up with others that are further; the Turn then has no Comm.
func (s Lockstep) Begin(ctx context.Context) (Turn, error) {
	l := &s.g.lockstep
	if err := l.endStep(ctx); err != nil {
		return Turn{}, err
	}
	if ctx.Err() != nil { // a single peer has no collective that would notice
		return Turn{}, context.Cause(ctx)
	}

	at, _ := l.program.Position()
	return l.awaitTurn(ctx, at)
}

// Exchange calls run with the peers that are at the same place in a step. If their ring breaks, it calls run again with
// the survivors. So run must change nothing before its last collective has succeeded.
//
// A peer that must leave the run, and can get no ring, has its turn alone. It can thus end its step, and write a checkpoint.
func (s Lockstep) Exchange(ctx context.Context, at Place, run func(Turn) error) error {
	g := s.g
	for {
		turn, err := g.lockstep.awaitTurn(ctx, at)
		if errors.Is(err, ErrDrained) || ctx.Err() != nil {
			turn, err = Turn{Shares: []int{1}, IsRepeated: true}, nil
		}
		if err != nil {
			return err
		}

		err = run(turn)
		if err == nil || turn.Comm == nil || (turn.Comm.Err() == nil && ctx.Err() == nil) {
			return err
		}
		g.retries++
		g.emitRetry(g.current(), err)
	}
}

// Reduce calls reduce for an exchange whose Turn is not repeated, as Group.Commit would. With usesCodec, its communicator
// has the run's codec, and what that holds back for later steps is kept if reduce succeeds.
func (s Lockstep) Reduce(ctx context.Context, usesCodec bool, reduce func(*allreduce.Comm) error) error {
	g := s.g
	gen := g.lockstep.synced
	defer g.setPhase(g.setPhase(Reducing))

	began := time.Now()
	for _, f := range g.features {
		if _, err := f.beforeReduce(ctx, gen); err != nil {
			return err
		}
	}
	if err := reduce(s.commOf(gen, usesCodec)); err != nil {
		return err
	}

	if usesCodec {
		// The sums are complete, so a ring that breaks now is left to the next exchange.
		if err := g.replica.choice.Summed(ctx, time.Since(began)); err != nil && gen.comm.Err() == nil {
			return err
		}
		g.keepCodec()
	}
	g.endReduce(gen, began)
	return nil
}

// Early returns the communicator that Reduce will pass on, if collectives may begin on it now.
func (s Lockstep) Early(usesCodec bool) *allreduce.Comm {
	gen := s.g.lockstep.synced
	if slices.ContainsFunc(s.g.features, func(f feature) bool { return !f.mayStartEarly(gen) }) {
		return nil
	}
	return s.commOf(gen, usesCodec)
}

func (s Lockstep) commOf(gen *generation, usesCodec bool) *allreduce.Comm {
	if usesCodec {
		return s.g.replica.choice.On(gen.comm)
	}
	return s.g.lockstep.turns.exactComm(gen)
}

// Duplicate returns a second communicator of all peers, for collectives beside those of Reduce. All peers call it in an exchange
// whose Turn is not repeated.
func (s Lockstep) Duplicate(ctx context.Context) (*allreduce.Comm, error) {
	gen := s.g.lockstep.synced
	ranks := make([]int, len(gen.view.Peers))
	for i := range ranks {
		ranks[i] = i
	}

	defer s.g.setPhase(s.g.setPhase(Waiting))
	comm, err := s.g.lockstep.openGroup(ctx, gen, ranks)
	if err == nil {
		gen.noteDuplicate(comm)
	}
	return comm, err
}

// Applying makes the time until done is called count as that of the update, and not as computing this peer's rows.
func (s Lockstep) Applying() (done func()) {
	was := s.g.setPhase(Applying)
	return func() { s.g.setPhase(was) }
}

// NeedsSums reports whether this peer's part of each gradient must go through Reduce, because that may round it, mask it or scale
// it down.
func (s Lockstep) NeedsSums() bool {
	g := s.g
	return !g.Choice().Exact() || g.cfg.Secure > 0 || g.cfg.boundsOwners() || membership.GuestOf(g.syncedID) != ""
}

// openGroup is Comm.Group without a codec. It returns nil on other ranks.
//
// A peer that knows of a later view opens no more links for this one, so the ring
// breaks then, in place of waiting for them.
func (l *lockstep) openGroup(ctx context.Context, gen *generation, ranks []int) (*allreduce.Comm, error) {
	opened := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		tick := time.NewTicker(lingerCheck)
		defer tick.Stop()
		for {
			select {
			case <-opened:
				return
			case <-tick.C:
			}
			if l.m.newestView().Epoch > gen.view.Epoch {
				gen.comm.Abort(errors.New("the view has changed while further links were opening"))
				return
			}
		}
	})
	comm, err := gen.comm.Group(ctx, ranks)
	close(opened)
	watching.Wait()

	if errors.Is(err, allreduce.ErrNotMember) {
		return nil, nil
	}
	if err != nil {
		gen.comm.Abort(err)
		return nil, cmp.Or(gen.comm.Err(), err)
	}
	return comm.With(nil), nil
}

// Whole reports whether a codec must send all that it has held back in this step. endsCall is set in the last step of a call.
func (s Lockstep) Whole(endsCall bool) bool {
	s.g.sampler.Next.Weights.Whole = endsCall
	return s.g.sampler.Whole()
}

// A LockstepStep describes a step for Commit.
type LockstepStep struct {
	// GuidedBatch has the batches of the step. All peers have worked on each, so its Parts are filled in here.
	GuidedBatch

	// Rows is the number of rows that the peers have divided, and OwnRows this peer's part. The shares follow from the time for a row.
	Rows, OwnRows int
	// IsWhole is the argument of Whole.
	IsWhole bool
}

// Commit counts a step that has ended, and calls apply to move the State behind it. It sends nothing.
func (s Lockstep) Commit(ctx context.Context, step LockstepStep, apply func()) error {
	g := s.g
	for _, f := range g.features {
		if err := f.checkProgram(); err != nil {
			return err
		}
	}

	gen := g.lockstep.synced
	step.Parts = make([][]int, len(gen.view.Peers))
	for batch := range step.Size {
		step.Parts[0] = append(step.Parts[0], step.First+batch)
	}

	steps := float64(max(step.Steps, 1))
	GuideOf(g).Claim(Weights{Mine: steps * float64(step.OwnRows), Total: steps * float64(step.Rows), Whole: step.IsWhole})
	g.sampler.Record(sampler.Batch(step.GuidedBatch))
	g.sampler.Next.Rows = step.Rows
	g.lockstep.mayDiffer = false

	defer g.setPhase(Computing)
	return g.commit(ctx, gen, func() error {
		apply()
		return nil
	})
}

// Equalize makes the next Begin give all peers the State of one. All peers call it after the same Commit.
func (s Lockstep) Equalize() {
	s.g.lockstep.mayDiffer = true
	s.g.lockstep.synced.stateSynced = false
}

// AwaitsNote reports whether this peer has written or loaded a checkpoint from just before the step in progress.
func (s Lockstep) AwaitsNote() bool {
	disk := &s.g.disk
	return disk.Dir != "" && disk.Last() > 0 && disk.Last() == s.g.sampler.Steps
}

// Annotate gives that checkpoint a note, or another one. It may also be called after Run has returned, and then waits for the disk.
func (s Lockstep) Annotate(note []byte) {
	s.g.disk.Annotate(note)
	if s.g.ending.Gone {
		_ = s.g.disk.Wait() // a checkpoint is complete without its note
	}
}

// EndSteps is called after the last Commit of a call. It checks that the peers have equal states; if not, the next Begin
// deals with that. With isIncomplete, the State lacks something that only the program's next actions show, and a
// checkpoint that is due waits for a later step or for the end of the run.
func (s Lockstep) EndSteps(ctx context.Context, isIncomplete bool) error {
	g := s.g
	g.disk.isHeld = isIncomplete
	err := g.lockstep.endStep(ctx)
	g.disk.isHeld = false
	if err != nil {
		return err
	}

	if g.ending.Left() {
		return ErrDrained
	}
	return GuideOf(g).EndEpoch(ctx)
}

// LeftAlone reports, after Run has returned, whether this peer's program ended while other peers were still training.
func (s Lockstep) LeftAlone() bool { return s.g.ending.Phase() == ending.Alone }

// WritesCheckpoints reports whether this peer has a directory for checkpoints.
func (s Lockstep) WritesCheckpoints() bool { return s.g.disk.Dir != "" }

package elastic

import (
	"context"
	"errors"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/elastic/internal/transfer"
)

// This file lists the optional features of training and defines the hooks through which the core (commit.go,
// shards.go, member.go, reports.go, end.go) calls them. Each feature has files of its own. To remove one, delete
// its files, its field in sideFeatures and its entry in switchOn.

// sideFeatures holds the state of each feature. member embeds it.
type sideFeatures struct {
	flush      flush          // flush.go: steps that send what a codec has held back
	local      localRounds    // local.go: several local steps between two all-reduces
	speeds     speeds         // speeds.go: faster peers get more samples; straggler and reserve read its measurements
	straggler  stragglerWatch // straggler.go: steps without a peer that is late
	audit      auditing       // audit.go: a record of which step used which samples
	checksums  checksums      // checksums.go: peers compare hashes of gradients and state
	reserve    reserve        // reserve.go: some peers idle where a host has too few processors
	passes     passes         // passes.go: collectives inside a pass
	guiding    guiding        // guide.go: steps whose batches the program chooses
	lockstep   lockstep       // lockstep.go: steps that every peer's program takes itself
	annexing   annexing       // annex.go: a part of the state that may differ between peers
	summing    summing        // sum.go: evaluation over the ring
	hostModel  hostModel      // hostmodel.go: the peers of a host keep one model
	loans      loans          // loans.go: a newcomer maps the state of its host
	latecomers latecomers     // latecomers.go: one peer stays after the run, for those that a scheduler starts late
	namedSets  namedSets      // sets.go: peers that hold different data
	dataScope  dataScope      // owndata.go: a run is refused if its data files are not those of the other hosts, or of its checkpoint
	rollCall   rollCall       // rollcall.go: before a sum, the peers find out which sets have samples in it
	secureSum  secureSum      // secure.go: masked sums, wherever consent.go asks for them
	private    privateSteps   // private.go: differential privacy for each sample
	ownBatches ownBatches     // ownbatches.go: loops that cut their own batches
	ignored    ignoredErrors  // ignored.go: a run whose program has ignored an error fails
	refusal    refusal        // refusal.go: a fault that one peer finds in the program ends the run
	restarts   restarts       // restarts.go: state that begins anew after a checkpoint
	tradeoffs  tradeoffs      // tradeoffs.go: warnings that name -local and -codec
	backups    backups        // backups.go: a copy of the saved model on another host
	trials     trials         // trials.go: the runs of ringrun check

	subgroups subgroups
	bounds    boundTables
	sealed    sealedSite
	ownRows   rowWatch
}

// switchOn attaches the features. The core calls them in this order, which matters: local times a round and
// audit records a step before checksums spends time on hashing;
// reserve clears what checksums put into a report; the sets are complete before keys are exchanged, and those
// before summing uses them; and passes, whose links may fail to open, comes after all others have seen the
// new generation.
func (m *member) switchOn() {
	m.features = []feature{
		&m.subgroups,
		&m.bounds,
		&m.refusal,
		&m.ignored,
		&m.restarts,
		m.ownBatches.attach(m),
		m.flush.attach(m),
		m.local.attach(m),
		m.tradeoffs.attach(m),
		m.speeds.attach(m),
		m.straggler.attach(m),
		m.audit.attach(m),
		m.trials.attach(m),
		m.checksums.attach(m),
		m.reserve.attach(m),
		m.namedSets.attach(m),
		m.dataScope.attach(m),
		m.rollCall.attach(m),
		m.secureSum.attach(m),
		m.private.attach(m),
		m.guiding.attach(m),
		m.lockstep.attach(m),
		m.annexing.attach(m),
		m.summing.attach(m),
		m.hostModel.attach(m),
		m.loans.attach(m),
		m.latecomers.attach(m),
		m.backups.attach(m),
		m.passes.attach(m),
	}
}

// configure lets the features change the program's Config, before it gets its defaults.
func configure(cfg *Config) {
	confineTrial(cfg)
	reserveWatch(cfg)
}

// A feature is a set of hooks, which the training goroutine calls in the order in which they are listed.
// A feature embeds noHooks and defines only those that it needs.
type feature interface {
	// When the peers make their states equal (member.syncState).
	beforeSync(ctx context.Context, gen *generation) (bool, error)                             // false: look for a newer generation first
	fillStatus(gen *generation, s *status)                                                     // adds what the other peers must know
	afterStatuses(ctx context.Context, gen *generation, all []status) error                    // may put off making the states equal, with errNotYet
	beforePlan(gen *generation, all []status) error                                            // may end this peer's loop, or the generation
	readStatuses(gen *generation, all []status, p plan) error                                  // sees all statuses, before the state is transferred
	beforeTransfer(ctx context.Context, gen *generation, all []status, p *transfer.Plan) error // may give peers the state, and clear their Needs
	afterTransfer(ctx context.Context, gen *generation, all []status, p plan) error            // all peers have the state
	afterSync(ctx context.Context, gen *generation, all []status, loaded bool) error           // loaded: this peer got the state of another
	attend(ctx context.Context, gen *generation, all []status) error                           // joins what other peers are doing, also in the prelude
	afterCatchUp(gen *generation)                                                              // a skipped peer gets the state, without syncState

	// In a step (shards.go, commit.go).
	checkSamples(s *Samples) error        // at each call of Shards: fails if the feature cannot work with these
	beforeCall(ctx context.Context) error // at Lockstep.BeginCall, where the program may have changed its State
	beforePass(gen *generation)
	mayStartEarly(gen *generation) bool                              // whether collectives may begin before Commit
	afterPasses(ctx context.Context) error                           // the loop asks for the next step, or ends, without a Commit
	checkProgram() error                                             // at each Commit: fails if the program cannot train as configured
	checkBare() error                                                // at Bare.Open, for a program without steps: likewise
	beforeReduce(ctx context.Context, gen *generation) (bool, error) // false: run syncState first, and try again
	afterReduce(began time.Time)
	afterApply(gen *generation, e *event.Event, localSteps int) error
	postponesEnd(gen *generation) bool // whether this feature calls member.endStep later
	afterSettle(gen *generation) error // the State is that of the step's end; see member.endStep
	afterStep(ctx context.Context, gen *generation) error

	// Between steps (reports.go). All peers get the maximum of each word that the features append.
	fillReport(gen *generation, r *report, words []uint64) []uint64
	afterCompare(gen *generation, mine report, all reports)                             // all is nil if the hashes of all peers are equal
	readReports(ctx context.Context, gen *generation, words []uint64) ([]uint64, error) // takes its words off the front

	// With checkpoints (checkpoint.go).
	fillCheckpoint(h *checkpoint.Header) // adds what a resumed run needs besides the state
	readCheckpoint(h checkpoint.Header)  // this peer has loaded the checkpoint, before its first syncState

	// At the end (end.go).
	fillLastReport(r *report) error
	checkEnd() error                          // the program has returned, and the run is over: fails if its result must not be used
	wrapSave(write func() error) func() error // surrounds the function of Group.Save
	close(othersGoOn bool)
	afterFinish() // the run has ended with its result, and this peer is about to leave
}

// noHooks is a feature that does nothing.
type noHooks struct{}

func (noHooks) beforeSync(context.Context, *generation) (bool, error)            { return true, nil }
func (noHooks) fillStatus(*generation, *status)                                  {}
func (noHooks) afterStatuses(context.Context, *generation, []status) error       { return nil }
func (noHooks) beforePlan(*generation, []status) error                           { return nil }
func (noHooks) readStatuses(*generation, []status, plan) error                   { return nil }
func (noHooks) afterSync(context.Context, *generation, []status, bool) error     { return nil }
func (noHooks) afterTransfer(context.Context, *generation, []status, plan) error { return nil }
func (noHooks) attend(context.Context, *generation, []status) error              { return nil }
func (noHooks) afterCatchUp(*generation)                                         {}
func (noHooks) checkSamples(*Samples) error                                      { return nil }
func (noHooks) beforeCall(context.Context) error                                 { return nil }
func (noHooks) beforePass(*generation)                                           {}
func (noHooks) mayStartEarly(*generation) bool                                   { return true }
func (noHooks) afterPasses(context.Context) error                                { return nil }
func (noHooks) checkProgram() error                                              { return nil }
func (noHooks) beforeReduce(context.Context, *generation) (bool, error)          { return true, nil }
func (noHooks) afterReduce(time.Time)                                            {}
func (noHooks) afterApply(*generation, *event.Event, int) error                  { return nil }
func (noHooks) postponesEnd(*generation) bool                                    { return false }
func (noHooks) afterSettle(*generation) error                                    { return nil }
func (noHooks) afterStep(context.Context, *generation) error                     { return nil }
func (noHooks) fillReport(_ *generation, _ *report, words []uint64) []uint64     { return words }
func (noHooks) afterCompare(*generation, report, reports)                        {}
func (noHooks) fillCheckpoint(*checkpoint.Header)                                {}
func (noHooks) readCheckpoint(checkpoint.Header)                                 {}
func (noHooks) fillLastReport(*report) error                                     { return nil }
func (noHooks) wrapSave(write func() error) func() error                         { return write }
func (noHooks) checkBare() error                                                 { return nil }
func (noHooks) checkEnd() error                                                  { return nil }
func (noHooks) afterFinish()                                                     {}
func (noHooks) close(bool)                                                       {}
func (noHooks) beforeTransfer(context.Context, *generation, []status, *transfer.Plan) error {
	return nil
}
func (noHooks) readReports(_ context.Context, _ *generation, words []uint64) ([]uint64, error) {
	return words, nil
}

// participants decides which peers take part in the steps of a generation. Usually that is everybody; a
// feature that leaves peers out puts its own implementation into generation.participants.
type participants interface {
	complete() bool                                        // whether all peers are in every step
	stepComm(ctx context.Context) (*allreduce.Comm, error) // where to reduce this step; nil: run syncState first
	stepDone(ctx context.Context) (all bool, err error)    // all: every peer was in the step, so reports can follow
	syncDone(missedSteps uint64, took time.Duration)       // member.syncState has returned, with or without an error
	loopEnded(ctx context.Context) error                   // the training loop of this peer has ended
}

type everybody struct{ comm *allreduce.Comm }

func (everybody) complete() bool                                      { return true }
func (e everybody) stepComm(context.Context) (*allreduce.Comm, error) { return e.comm, nil }
func (everybody) stepDone(context.Context) (bool, error)              { return true, nil }
func (everybody) syncDone(uint64, time.Duration)                      {}
func (everybody) loopEnded(context.Context) error                     { return nil }

// subgroups opens communicators for the features that leave peers out of steps. Once opening one has timed
// out on any peer, all peers stop trying.
type subgroups struct {
	noHooks
	failed bool
}

func (s *subgroups) fillStatus(_ *generation, mine *status) { mine.NeverSkips = s.failed }

func (s *subgroups) readStatuses(_ *generation, all []status, _ plan) error {
	for _, st := range all {
		s.failed = s.failed || st.NeverSkips
	}
	return nil
}

// open returns the communicator of some ranks, nil on the other ranks. ok is false if it did not open in time
// or the ring broke.
func (s *subgroups) open(ctx context.Context, gen *generation, ranks []int) (c *allreduce.Comm, ok bool, err error) {
	opening, cancel := context.WithTimeout(ctx, openTime(len(ranks)))
	defer cancel()
	c, err = gen.comm.Group(opening, ranks)
	switch {
	case retryable(ctx, err):
		s.failed = s.failed || opening.Err() != nil
		return nil, false, nil
	case err != nil && !errors.Is(err, allreduce.ErrNotMember):
		return nil, false, err
	}
	return c, true, nil
}

// canSkip reports whether steps can be made without some peers. They cannot where a peer holds something
// that only it has, such as residuals, local steps or a set, or where the program needs all peers in each pass.
func (m *member) canSkip(gen *generation) bool {
	s := &m.sampler
	return !m.subgroups.failed && !s.Rule.Restart && !s.Rule.Guided && s.State != nil && !s.HasSets() && s.Parts.FollowSpeed() && !s.Flush.Carries &&
		s.State.RoundLength() <= 1 && m.replica.choice.Exact() && !gen.links.Limits().SlowToOpen && len(gen.view.Peers) > 1
}

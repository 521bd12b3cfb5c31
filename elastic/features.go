package elastic

import (
	"context"
	"errors"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
)

// sideFeatures are what a group can do beside taking steps. Each has a file of its own. To take one
// away, delete that file, its field here and its line in switchOn.
type sideFeatures struct {
	checksums checksums
	flush     flush
	local     localRounds
	passes    passes
	speeds    speeds
	straggler stragglers
	reserve   reserve
	audit     auditing
}

// switchOn attaches them, in the order in which they are called and speak to the other peers. Rounds are
// timed and a step is recorded before checksums take their time; the reserve takes back what these say; and
// passes open links, which may fail when all else knows that the peers have met.
func (m *member) switchOn() {
	m.features = []feature{
		m.flush.attach(m), m.local.attach(m), m.speeds.attach(m), m.straggler.attach(m),
		m.audit.attach(m), m.checksums.attach(m), m.reserve.attach(m), m.passes.attach(m),
	}
}

// A feature is called by the core at these moments, always by the goroutine that trains. One that
// embeds idle defines only those that matter to it.
type feature interface {
	// When the peers of a generation compare what they have, and before they do.
	fillStatus(gen *generation, s *status)                                            // what the others must know
	readStatuses(gen *generation, all []status, p plan) error                         // what they have told, and whose state counts
	afterShare(ctx context.Context, gen *generation, all []status, needed bool) error // all hold the same; needed: this peer had something else

	afterCatchUp(gen *generation) // they do again, without having compared

	// In a step.
	beforePass(gen *generation)                                      // before each pass
	afterPasses(ctx context.Context) error                           // the program has made all passes of a step, and asks for more, or has ended
	mayStartEarly(gen *generation) bool                              // whether collectives may begin before Commit
	checkProgram() error                                             // Commit is called: why this program cannot train so
	beforeReduce(ctx context.Context, gen *generation) (bool, error) // before the step is reduced; false: the peers meet first
	afterReduce(began time.Time)                                     // and after that
	afterApply(gen *generation, e *event.Event, own int) error       // it was applied, and was so many steps of each peer's own
	afterStep(ctx context.Context, gen *generation) error            // all that follows a step is done

	// When the peers report to each other after a step.
	fillReport(gen *generation, r *report, words []uint64) []uint64                              // appends what all must hear the largest of
	readReports(ctx context.Context, gen *generation, words []uint64) (rest []uint64, err error) // takes that off again
	afterCompare(gen *generation, mine report, all reports)                                      // nil: all hold the same

	// When the run ends.
	fillLastReport(r *report) error // what this peer has after the last step
	afterLeave(gen *generation)     // this peer leaves, and others go on
	close()                         // the loop of this peer has ended
}

// noHooks is a feature that does nothing.
type noHooks struct{}

func (noHooks) fillStatus(*generation, *status)                               {}
func (noHooks) readStatuses(*generation, []status, plan) error                { return nil }
func (noHooks) afterShare(context.Context, *generation, []status, bool) error { return nil }
func (noHooks) afterCatchUp(*generation)                                      {}
func (noHooks) beforePass(*generation)                                        {}
func (noHooks) afterPasses(context.Context) error                             { return nil }
func (noHooks) mayStartEarly(*generation) bool                                { return true }
func (noHooks) checkProgram() error                                           { return nil }
func (noHooks) beforeReduce(context.Context, *generation) (bool, error)       { return true, nil }
func (noHooks) afterReduce(time.Time)                                         {}
func (noHooks) afterApply(*generation, *event.Event, int) error               { return nil }
func (noHooks) afterStep(context.Context, *generation) error                  { return nil }
func (noHooks) fillReport(_ *generation, _ *report, words []uint64) []uint64  { return words }
func (noHooks) readReports(_ context.Context, _ *generation, w []uint64) ([]uint64, error) {
	return w, nil
}
func (noHooks) afterCompare(*generation, report, reports) {}
func (noHooks) fillLastReport(*report) error              { return nil }
func (noHooks) afterLeave(*generation)                    {}
func (noHooks) close()                                    {}

// participants say who is in the steps of a generation: everybody, or all but some.
type participants interface {
	complete() bool                                        // all peers are in each step
	stepComm(ctx context.Context) (*allreduce.Comm, error) // on which to reduce a step; nil: the peers meet first
	stepDone(ctx context.Context) (all bool, err error)    // the step was made by all, who report to each other now
	shareDone(missed uint64, took time.Duration)           // all hold the same again, or the ring has broken
	loopEnded(ctx context.Context) error                   // the loop of this peer has ended
}

type everybody struct{ comm *allreduce.Comm }

func (everybody) complete() bool                                      { return true }
func (e everybody) stepComm(context.Context) (*allreduce.Comm, error) { return e.comm, nil }
func (everybody) stepDone(context.Context) (bool, error)              { return true, nil }
func (everybody) shareDone(uint64, time.Duration)                     {}
func (everybody) loopEnded(context.Context) error                     { return nil }

// canSkip reports whether this group can make some steps without a peer.
func (m *member) canSkip(gen *generation) bool {
	s := &m.sampler
	return !m.neverSkips && !s.Rule.Restart && s.State != nil && s.Parts.FollowSpeed() && !s.Flush.Carries && s.State.RoundLength() <= 1 &&
		m.replica.choice.Exact() && !gen.links.Limits().SlowToOpen && len(gen.view.Peers) > 1
}

// subgroup opens links between some peers of a generation. made is false if there was no time for that, or the
// ring has broken: then the next generation does without, or tries again. c is nil on who is not among them.
func (m *member) subgroup(ctx context.Context, gen *generation, ranks []int) (c *allreduce.Comm, made bool, err error) {
	opening, cancel := context.WithTimeout(ctx, openTime(len(ranks)))
	defer cancel()
	c, err = gen.comm.Group(opening, ranks)
	switch {
	case retry(ctx, err):
		m.neverSkips = m.neverSkips || opening.Err() != nil
		return nil, false, nil
	case err != nil && !errors.Is(err, allreduce.ErrNotMember):
		return nil, false, err
	}
	return c, true, nil
}

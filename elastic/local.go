package elastic

import (
	"context"
	"errors"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
)

// localRounds is the feature (see features.go) of local steps, as in local SGD and DiLoCo: each peer takes
// several steps on its own in one step of the group, a round. The sampler divides the samples into rounds, and
// package local has the outer optimizer. This file ends a round early, and chooses its length with AutoLocal.
//
// A peer that is drained, or learns of a new view, cuts the round short after its next local step. Before a
// round is reduced, a one-word all-reduce tells all peers whether any has done so. If so they exchange
// statuses, the unused samples go to a later round, and the step is whole (see flush.go), so that the view can
// change after it. A peer starts that all-reduce shortly before the end of its round, to hide the latency, and
// then no longer cuts the round.
type localRounds struct {
	noHooks
	m     *member
	round round

	end                 time.Time     // of the last round
	steps, reported     int           // local steps in that round, and in the round before the last reports
	computing, reducing time.Duration // this peer's times in the last round
}

// A round is the state of the round in progress.
type round struct {
	gen   *generation
	step  uint64   // steps committed before it
	short bool     // all peers know that it was cut short
	word  []uint64 // 1: a peer has cut it short
	work  *allreduce.Work
}

const (
	askTime      = 200 * time.Millisecond // that all-reduce starts this long before the end of a round
	maxRoundTime = 10 * time.Second       // with AutoLocal; bounds the work that is lost when a peer dies
)

func (l *localRounds) attach(m *member) feature { l.m = m; return l }

// current returns the round in progress.
func (l *localRounds) current(gen *generation) *round {
	if steps := l.m.sampler.Steps; l.round.gen != gen || l.round.step != steps {
		l.round = round{gen: gen, step: steps}
	}
	return &l.round
}

// ask starts the all-reduce that tells whether a peer has cut the round short, once.
func (r *round) ask(short bool) {
	if r.work != nil {
		return
	}
	r.word = []uint64{0}
	if short {
		r.word[0] = 1
	}
	r.work = r.gen.comm.Start(allreduce.Of(r.word), allreduce.Max)
}

// checkProgram fails if -local is set and the program takes no local steps, or if the median is wanted without them.
func (l *localRounds) checkProgram() error {
	rounds := l.m.cfg.rounds()
	if rounds && !l.m.sampler.Rule.Local {
		return incompatible{errNoLocal}
	}
	if st := l.m.sampler.State; st != nil {
		rounds = st.Samples.Local != 0
	}
	if !rounds && l.m.cfg.Robust == "median" {
		return incompatible{errNoRounds}
	}
	return nil
}

var errNoLocal = errors.New("elastic: this program takes no local steps (it never calls Group.OwnStep): run it without -local")

var errNoRounds = errors.New("elastic: -robust median is for rounds of local steps, and this run has none: add -local 50, or use -robust bound")

// beforePass cuts the round short, if that is needed.
func (l *localRounds) beforePass(gen *generation) {
	s := &l.m.sampler
	if !s.InRound() || s.Next.Short {
		return
	}
	r := l.current(gen)
	switch asked := r.work != nil; {
	case s.HasSets() && gen.comm.Err() != nil && l.m.drained.Err() == nil: // the replacement of a lost set will take the whole round
	case !gen.stateSynced || gen.comm.Err() != nil, !asked && l.m.expectsChange(gen):
		s.Next.CutShort()
	case !asked:
		if left, known := s.Next.Left(); known && left < askTime {
			r.ask(false)
		}
	}
}

// mayStartEarly reports whether all peers are known to complete the round.
func (l *localRounds) mayStartEarly(gen *generation) bool {
	if !l.m.sampler.InRound() {
		return true
	}
	if l.m.sampler.Next.Short {
		return false
	}
	r := l.current(gen)
	r.ask(false)
	return done(r.work) && r.work.Wait(context.Background()) == nil && r.word[0] == 0
}

// beforeReduce returns false if the round was cut short: the peers exchange statuses first.
func (l *localRounds) beforeReduce(ctx context.Context, gen *generation) (bool, error) {
	if !l.m.sampler.InRound() {
		return true, nil
	}
	r := l.current(gen)
	l.m.sampler.Next.Weights.Short = r.short
	if r.short {
		l.m.sampler.Settle() // the view is to change after it
	}
	r.ask(l.m.sampler.Next.Short)
	if err := l.m.monitor.Await(ctx, r.work); err != nil || r.word[0] == 0 {
		return true, err
	}
	gen.stateSynced, r.short, r.work = false, true, nil
	return false, nil
}

func (l *localRounds) afterReduce(began time.Time) {
	l.computing, l.reducing = 0, time.Since(began)
	if !l.end.IsZero() {
		l.computing = began.Sub(l.end)
	}
}

func (l *localRounds) afterApply(_ *generation, _ *event.Event, own int) error {
	l.steps = own
	return nil
}

func (l *localRounds) afterStep(context.Context, *generation) error {
	l.end = time.Now()
	return nil
}

func (l *localRounds) afterSync(context.Context, *generation, []status, bool) error {
	l.end, l.steps = time.Time{}, 0
	l.computing, l.reducing = 0, 0
	return nil
}

// fillReport appends, with AutoLocal, the µs that the last round took this peer to compute and to reduce. The
// second word is inverted: the shortest time is that of the peer that waited for no other.
func (l *localRounds) fillReport(_ *generation, _ *report, words []uint64) []uint64 {
	l.reported = l.steps
	if st := l.m.sampler.State; st == nil || st.Samples.Local != AutoLocal || l.computing == 0 {
		return append(words, 0, 0)
	}
	return append(words, uint64(l.computing.Microseconds()), ^uint64(l.reducing.Microseconds()))
}

func (l *localRounds) readReports(_ context.Context, _ *generation, words []uint64) ([]uint64, error) {
	l.m.sampler.Rule.LocalSteps = nextRoundLength(l.reported, words[0], ^words[1])
	return words[2:], nil
}

// nextRoundLength returns the number of local steps for the next rounds, given the µs that a round of so many steps
// took to compute (alone) and to reduce (together). It aims at rounds that compute 20 times as long as they reduce, so
// that the peers wait for 5 % of their time. It returns 0 if the change would be small.
func nextRoundLength(steps int, alone, together uint64) int {
	if alone == 0 || steps == 0 {
		return 0
	}
	want := min(20*together, uint64(maxRoundTime.Microseconds())) * uint64(steps) / alone
	n := int(min(max(want, sampler.MinLocal), sampler.MaxLocal))
	if 4*n > 3*steps && 3*n < 4*steps {
		return 0
	}
	return n
}

// Local returns how many local steps each peer takes in one step of the group; 0 or 1 means no local steps.
// Before Shards, and in a loop without Shards, which counts the steps itself, it follows Config.Local. See
// Samples.Local.
func (g *Group) Local() int {
	g.sampler.Rule.Local = true
	if l := g.sampler.State; l != nil {
		return l.RoundLength()
	}
	if g.cfg.Local == AutoLocal {
		return sampler.MinLocal
	}
	return g.cfg.Local
}

// OwnStep reports whether the last pass that Shards yielded ends a local step. If so, the loop updates its
// parameters with the gradient accumulated since the previous local step, without communication. After the
// last pass of the round it does so before Commit. OwnStep is always false without Samples.Local, and on a
// peer that has no samples.
//
// The State must remain what all peers had in common when the round began, since another peer may receive it
// at any time. If Commit returns false, the loop resets its parameters to that State.
func (g *Group) OwnStep() bool {
	g.sampler.Rule.Local = true
	return g.sampler.Own() > 0
}

// OwnWeight returns the size of the local step that ends with the last pass, in the unit of Weights, or 0 if
// none ends; see OwnStep. In a loop without Shards it returns -1.
func (g *Group) OwnWeight() float64 {
	g.sampler.Rule.Local = true
	if g.sampler.State == nil {
		return -1
	}
	return g.sampler.Own()
}

// SetLocal sets the program's default number of local steps. All peers call it before Shards. Samples.Local
// and the launcher's option take precedence.
func (g *Group) SetLocal(steps int) {
	if g.sampler.Rule.Local = true; !g.cfg.rounds() {
		g.cfg.Local = steps
	}
}

// OuterOf is for package local: it returns Config.Outer.
func OuterOf(g *Group) string { return g.cfg.Outer }

// MeanRound is for package local: it returns the mean number of local steps in a round, rounded up. That is less than
// Group.Local if epochs are short, because a round ends with its epoch.
func MeanRound(g *Group) int {
	st := g.sampler.State
	if st == nil || g.Local() <= 1 {
		return g.Local()
	}
	steps := (st.Count()-1)/st.BatchSize() + 1
	rounds := (steps-1)/g.Local() + 1
	return (steps-1)/rounds + 1
}

package elastic

import (
	"context"
	"slices"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/shares"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"go.uber.org/zap"
)

// A reserve is peers that hold the state and leave their processor to others, where a host has fewer
// than peers. The others make steps for about a second; then all make their states equal, as when a generation
// begins, hear from each other in two steps, and do so again. If one of them is lost meanwhile, the next
// generation finds out what is missing, as ever.
//
//	in reserve  ── 2 steps ── (sleeps) ──────────────── gets the state ── 2 steps ── (sleeps) ──
//	the others  ── 2 steps ── steps among themselves ── give it ───────── 2 steps ── steps …
type reserve struct {
	noHooks
	m      *member
	choice shares.Reserve

	gen         *generation     // of which is what follows
	out         []bool          // who would be in reserve, by rank; nil: nobody
	others      *allreduce.Comm // of the others; nil in the reserve
	opened      bool            // rest is
	active      bool            // steps are made without the reserve
	began       time.Time       // the first of them, and
	from        uint64          // steps before it
	until       uint64          // all meet after this one
	stepTime    int64           // ns that one of them has taken this peer
	slowestStep time.Duration   // what one has taken the slowest
	lastSteps   uint64          // steps at the last look
}

const (
	reserveTime  = 800 * time.Millisecond // less than after which peers are told that wait: stallTime
	reserveSteps = 16                     // fewer at a time are not worth it
	reserveFrom  = 1000                   // steps of a run: when the reserve begins depends on the clock, and short runs come to the same bits each time
)

func (r *reserve) attach(m *member) feature { r.m = m; return r }

// isIdle reports whether this peer is in reserve now.
func (r *reserve) isIdle() bool { return r.active && r.out[r.gen.rank] }

// fillStatus says how many processors this peer's host has, and how long steps took without the reserve.
func (r *reserve) fillStatus(gen *generation, s *status) {
	if r.gen != gen {
		*r = reserve{m: r.m, gen: gen}
	}
	if r.m.sampler.State != nil {
		s.Processors, s.StepTime = r.m.cfg.processors(), r.stepTime
	}
	if r.isIdle() {
		r.m.setPhase(Reserve)
	}
}

// afterShare finds out who would be in reserve.
func (r *reserve) afterShare(_ context.Context, gen *generation, all []status, _ bool) error {
	if r.isIdle() {
		r.m.setPhase(Waiting)
	}
	if !r.active {
		rooms := make([]int, len(all))
		for i, s := range all {
			rooms[i] = s.Processors
		}
		r.out = shares.Idle(r.m.session.Hosts(gen.view), rooms)
	} else {
		gen.participants = everybody{gen.comm}
	}
	r.slowestStep, r.active, r.stepTime = 0, false, 0
	for _, s := range all {
		r.slowestStep = max(r.slowestStep, time.Duration(s.StepTime))
	}
	return nil
}

// fillReport: who is in reserve may apply these steps by a count of its own, and soon gets the state.
func (r *reserve) fillReport(_ *generation, mine *report, words []uint64) []uint64 {
	if r.m.sampler.Parts.Idle != nil {
		mine.StateStep, mine.State = 0, 0
	}
	return words
}

// readReports decides whether the next steps are made without the reserve. All peers do that after the same
// step, by what all have heard.
func (r *reserve) readReports(ctx context.Context, gen *generation, words []uint64) ([]uint64, error) {
	speeds, parts, steps, pace := r.m.speeds.last, &r.m.sampler.Parts, r.m.sampler.Steps, gen.reports.words.stepTime()
	if speeds == nil || r.m.sampler.State == nil || !gen.participants.complete() {
		return words, nil
	}
	passed := time.Duration(steps-r.lastSteps) * pace
	r.lastSteps = steps
	busy := slices.ContainsFunc(speeds, func(s stats.Speed) bool { return s.Busy })
	if early := steps < reserveFrom && !r.m.cfg.forceReserve; r.out == nil || early || busy || !r.m.canSkip(gen) || parts.Balance.Uneven() != nil {
		parts.Idle = nil
		return words, nil
	}
	goes, step := false, pace
	if parts.Idle != nil && r.slowestStep > 0 {
		goes, step = r.choice.WithFew(r.slowestStep), r.slowestStep
	} else {
		goes = r.choice.WithAll(pace, passed)
	}
	n := uint64(reserveTime / max(step, time.Microsecond))
	if r.m.cfg.forceReserve {
		goes, n = true, max(n, reserveSteps)
	}
	if !goes || n < reserveSteps || gen.reports.words.changePending() {
		parts.Idle = nil
		return words, nil
	}
	if !r.opened {
		if err := r.open(ctx, gen); err != nil || !r.opened {
			return words, err
		}
	}
	parts.Idle, r.active, r.began, r.from, r.until = r.out, true, time.Now(), steps, steps+n
	gen.participants, gen.shared = r, !r.isIdle()
	return words, nil
}

// open opens links among those who are not in reserve.
func (r *reserve) open(ctx context.Context, gen *generation) error {
	var others []int
	for rank, out := range r.out {
		if !out {
			others = append(others, rank)
		}
	}
	c, made, err := r.m.subgroup(ctx, gen, others)
	if !made {
		return err
	}
	r.others, r.opened = c, true
	gen.log("more peers than processors: some are in reserve", zap.Uint64("steps", r.m.sampler.Steps), zap.Ints("compute", others))
	return nil
}

func (r *reserve) complete() bool { return false }

func (r *reserve) stepComm(context.Context) (*allreduce.Comm, error) { return r.others, nil }

// stepDone follows each step without the reserve.
func (r *reserve) stepDone(context.Context) (all bool, err error) {
	if s := &r.m.sampler; s.Steps >= r.until || s.Done() {
		if made := s.Steps - r.from; made > 0 { // none if the loop ends with the step after which the reserve began
			r.stepTime = time.Since(r.began).Nanoseconds() / int64(made)
		}
		r.gen.shared = false
	}
	return false, nil
}

// shareDone: if the ring has broken instead, who was in reserve waits for the next one.
func (r *reserve) shareDone(uint64, time.Duration) {
	if r.isIdle() {
		r.m.setPhase(Waiting)
	}
}

// loopEnded: the loops of the others go on.
func (r *reserve) loopEnded(context.Context) error {
	return r.gen.giveUp("the loop of this peer has ended")
}

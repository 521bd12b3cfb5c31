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

// reserve is the feature (see features.go) for hosts with more peers than processors. The surplus peers are in
// reserve: they keep the state and sleep, so that the others are not slowed down. The others take steps among
// themselves for a period of about a second. Then all peers make their states equal (member.syncState), take two
// steps together, and the next period begins. If a peer dies meanwhile, the next generation recovers as usual. If
// all peers that compute die, the steps of that period are repeated.
//
//	in reserve  ── 2 steps ── sleeps ────────────────── gets the state ── 2 steps ── sleeps ──
//	the others  ── 2 steps ── steps among themselves ── send the state ── 2 steps ── steps …
type reserve struct {
	noHooks
	m      *member
	choice shares.Reserve

	gen         *generation     // to which the fields below belong
	out         []bool          // the ranks that would be in reserve; nil: none
	others      *allreduce.Comm // of the peers that compute; nil in reserve
	opened      bool            // others was opened
	active      bool            // a period without the reserve is running
	began       time.Time       // when it began
	from        uint64          // and after which step
	until       uint64          // its last step
	stepTime    int64           // this peer's ns per step in it
	slowestStep time.Duration   // the maximum of that over all peers
	lastSteps   uint64          // at the last readReports
}

const (
	reserveTime  = 800 * time.Millisecond // length of a period; below stallTime, so that no stall is reported
	reserveSteps = 16                     // least steps in a period: a shorter one does not pay
	reserveFrom  = 1000                   // steps before the first period: periods depend on the clock, and short runs should be reproducible
)

func (r *reserve) attach(m *member) feature { r.m = m; return r }

// isIdle reports whether this peer is in reserve now.
func (r *reserve) isIdle() bool { return r.active && r.out[r.gen.rank] }

// fillStatus adds the processors of this peer's host, and the step time of the last period.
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

// afterSync ends a period, or finds the peers that would be in reserve in a new generation.
func (r *reserve) afterSync(_ context.Context, gen *generation, all []status, _ bool) error {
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

// fillReport withholds the hash of the state. A program that counts steps itself may differ on a peer that was
// in reserve, which soon receives the state anyway.
func (r *reserve) fillReport(_ *generation, mine *report, words []uint64) []uint64 {
	if r.m.sampler.Parts.Idle != nil {
		mine.StateStep, mine.State = 0, 0
	}
	return words
}

// readReports decides whether a period without the reserve begins. All peers decide alike.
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
	gen.participants, gen.stateSynced = r, !r.isIdle()
	return words, nil
}

// open opens the communicator of the peers that compute.
func (r *reserve) open(ctx context.Context, gen *generation) error {
	var others []int
	for rank, out := range r.out {
		if !out {
			others = append(others, rank)
		}
	}
	c, made, err := r.m.subgroups.open(ctx, gen, others)
	if !made {
		return err
	}
	r.others, r.opened = c, true
	gen.log("more peers than processors: some are in reserve", zap.Uint64("steps", r.m.sampler.Steps), zap.Ints("compute", others))
	return nil
}

func (r *reserve) complete() bool { return false }

func (r *reserve) stepComm(context.Context) (*allreduce.Comm, error) { return r.others, nil }

// stepDone ends the period after its last step.
func (r *reserve) stepDone(context.Context) (all bool, err error) {
	if s := &r.m.sampler; s.Steps >= r.until || s.Done() {
		if made := s.Steps - r.from; made > 0 { // 0 if the loop ended just when the period began
			r.stepTime = time.Since(r.began).Nanoseconds() / int64(made)
		}
		r.gen.stateSynced = false
	}
	return false, nil
}

// syncDone matters if the ring broke during the share: a peer in reserve then waits as the others do.
func (r *reserve) syncDone(uint64, time.Duration) {
	if r.isIdle() {
		r.m.setPhase(Waiting)
	}
}

// loopEnded breaks the ring, since the other loops go on.
func (r *reserve) loopEnded(context.Context) error {
	return r.gen.abort("the loop of this peer has ended")
}

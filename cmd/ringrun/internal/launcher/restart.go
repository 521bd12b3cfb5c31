package launcher

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/membership/input"
)

// A scheduler keeps the slots filled; hosts.go and adopt.go have more of it. Package life decides whether and when a dead
// worker is replaced. The scheduler adds what only a launcher can do: new numbers, batches across hosts, and waiting for
// room under -max-n.
type scheduler struct {
	*pool
	notices  *notices
	shutdown *shutdown
	starter  *starter

	nextBatch         *joinBatch // the replacements that will start together next, or nil
	undecidedRestarts int        // dead workers whose replacement is not decided yet
	needsFill         bool       // fill is due once all hosts have been heard

	// startAgent starts an agent on a host that was added, or that has lost its agent. newAgents carries its results.
	startAgent func(context.Context, hosts.Host, jobs.Host) (*agent.Conn, error)
	newAgents  chan newHost

	// measuring is held while the address of such a host is chosen: two measurements would slow each other down.
	measuring sync.Mutex
	// moving has the hosts whose workers listen at a worse address than the one that was chosen since.
	moving []*agent.Conn
}

// scheduleRestart has worker i replaced, if the way in which it has ended allows that.
func (sc *scheduler) scheduleRestart(i int, how string, at time.Time) {
	w := sc.workers[i]
	if w.slot.Vacate(&w.Worker, sc.opts.restart, at) {
		w.death = how
		sc.decideRestart(i)
	}
}

// decideRestart decides after RestartHold whether to replace worker i, if that is this launcher's task.
func (sc *scheduler) decideRestart(i int) {
	w := sc.workers[i]
	s := w.slot
	if s.host.follows {
		return
	}
	s.round++
	round := s.round

	sc.undecidedRestarts++
	var decide func()
	decide = func() {
		if len(sc.joinAddrs()) == 0 && !sc.isSettled() { // another host may know peers
			sc.timers.after(RestartHold, decide)
			return
		}

		sc.undecidedRestarts--
		sc.notices.tellNoRestart()
		if s.round == round && sc.run.TakesNewcomers() && !s.host.gone && (len(sc.joinAddrs()) > 0 || sc.refounds()) {
			sc.replace(i, w.death)
		}
	}
	sc.timers.afterBeats(restartBeats, RestartHold/restartBeats, decide)
}

// awaitsReplacement reports whether the worker of a slot has died, and no replacement is scheduled.
func (s *slot) awaitsReplacement() bool { return s.taken && s.worker != nil && s.worker.death != "" }

// RestartHold is how long the job waits, in restartBeats parts, before it replaces a dead worker:
// if all die of the same mistake, or the run has just ended, a replacement has no peer to join.
const (
	RestartHold  = 300 * time.Millisecond
	restartBeats = 6
)

// replace schedules a replacement for worker i, or leaves its slot empty for a while.
func (sc *scheduler) replace(i int, how string) {
	now, s := time.Now(), sc.workers[i].slot
	n := s.Failures.Count(now)
	delay, rests := s.Delay(sc.opts.restart, now, rand.Float64())
	if rests {
		sc.out.Note("worker %d (%s): its slot on host %s has lost %d workers within %v, and stays empty for %v (-restart %d)",
			i, how, s.host.Name, n, console.Round(now.Sub(s.Failures.Since)), delay.Round(time.Minute), sc.opts.restart)
		round := s.round
		sc.timers.after(delay, func() {
			if s.round == round && sc.run.TakesNewcomers() && !s.host.gone {
				sc.out.Note("retrying the empty slot of worker %d on host %s: starting worker %d", i, s.host.Name, len(sc.workers))
				sc.startReplacement(sc.addReplacement(i))
			}
		})
		sc.fill() // there may be a spare slot
		return
	}
	next := sc.addReplacement(i)
	wait := sc.startLater(next, delay)
	again := fmt.Sprintf("(%s): starts again in %v", how, console.Round(wait))
	sc.out.Merger.Say(i, how+" again",
		func() { sc.out.Note("worker %d %s as worker %d, restart %d of %d", i, again, next, n, sc.opts.restart) },
		func(all []int) {
			sc.out.Note("%s (%s): these workers will be restarted in about %v", console.Workers(all), how, console.Round(wait))
		})
}

// addReplacement adds a replacement for worker i, and returns its number.
func (p *pool) addReplacement(i int) (next int) {
	last := p.workers[i]
	next = p.add(last.slot)
	w := p.workers[next]
	w.Newcomer, w.State, w.after = true, life.Due, last
	last.replaced = true
	return next
}

// A joinBatch is replacements that start at the same time, so that one view admits them all.
type joinBatch struct {
	at      time.Time
	workers []int
}

// startLater starts worker i after about wait, in the pending batch if that is due at a similar time.
// It returns the actual wait.
func (sc *scheduler) startLater(i int, wait time.Duration) time.Duration {
	if sc.nextBatch != nil {
		if rest := time.Until(sc.nextBatch.at); rest > wait/2 && rest < 2*wait {
			sc.nextBatch.workers = append(sc.nextBatch.workers, i)
			return rest
		}
	}
	b := &joinBatch{time.Now().Add(wait), []int{i}}
	sc.nextBatch = b
	sc.timers.after(wait, func() {
		if sc.nextBatch == b {
			sc.nextBatch = nil
		}
		together := len(b.workers)
		if most := sc.opts.worker.Membership.Limit; most > 0 {
			together = min(together, most-len(sc.joinAddrs()))
		}
		for _, i := range b.workers {
			sc.workers[i].batch = together
			sc.startReplacement(i)
		}
	})
	return wait
}

// startReplacement starts a scheduled worker, if there is still a run to join.
func (sc *scheduler) startReplacement(i int) {
	w, addrs, most := sc.workers[i], sc.joinAddrs(), sc.opts.worker.Membership.Limit
	switch {
	case w.State != life.Due:
	case slices.ContainsFunc(sc.hosts, func(h *hostSlots) bool { return h.catchingUp }), slices.ContainsFunc(sc.workers, (*worker).HoldsReplacements): // the run may be over
		sc.timers.after(RestartHold, func() { sc.startReplacement(i) })
	case most > 0 && len(addrs) >= most:
		if !w.toldWaits {
			sc.out.Note("worker %d waits to start: the run already has the %d peers that -max-n allows", i, most)
		}
		w.toldWaits = true
		sc.timers.after(FirstPause, func() { sc.startReplacement(i) })
	case sc.run.Over || len(addrs) == 0 && !sc.refounds():
		w.State = life.Dropped
	case w.slot.host.conn == nil: // it is filled when there is an agent again
		w.State, w.slot.taken = life.Dropped, false
	default:
		sc.starter.start(i, addrs)
	}
}

// refounds reports whether the founder has died before any worker joined, while others still load. They
// will ask at its address, so its replacement founds the run again.
func (p *pool) refounds() bool {
	if slices.ContainsFunc(p.hosts, (*hostSlots).isCutOff) {
		return false // workers there may have joined, and be training
	}
	return p.opts.n > 1 && !p.attached && len(p.opts.join) == 0 && p.opts.step == nil && p.addrsOf <= 1 && len(p.absent(0)) > 0
}

// restartPending reports whether a replacement is still to be started.
func (sc *scheduler) restartPending() bool {
	if sc.run.Over || sc.stopping() || len(sc.joinAddrs()) == 0 {
		return false
	}

	expectsWorker := func(h *hostSlots) bool {
		return (h.dialing && h.vacant() > 0) || (h.conn != nil && h.hasRival && slices.ContainsFunc(h.slots, (*slot).awaitsReplacement))
	}
	return sc.undecidedRestarts > 0 || sc.count(life.Due) > 0 || slices.ContainsFunc(sc.hosts, expectsWorker)
}

// restarts is the value of -restart.
type restarts int

func (r *restarts) String() string { return "" }

func (r *restarts) Set(text string) error {
	*r = 0
	if text = strings.ToLower(input.Trim(text)); text == "never" {
		return nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 0 {
		return errors.New("expected a number of times, or never")
	}
	*r = restarts(n)
	return nil
}

// FirstPause is the backoff after the first failure.
const FirstPause = life.First

// startFailed handles an agent's report that it could not start a worker.
func (sc *scheduler) startFailed(h *hostSlots, e agent.Event) {
	why := fmt.Sprintf("worker %d cannot start on host %s: %s", e.Worker, h.Name, e.Text)
	i, isKnown := sc.views.index[e.ID]
	if !isKnown || sc.workers[i].State != life.Running {
		sc.out.Note("%s", why)
		return
	}
	w := sc.workers[i]
	w.Refuse()

	// A run that is under way can continue without a replacement or an added worker.
	if w.Newcomer {
		sc.out.Note("%s", why)
		sc.scheduleRestart(i, "not started", time.Now())
		return
	}
	sc.shutdown.fail("%s", why)
}

// follow withdraws the replacements that this launcher has planned for a host.
func (sc *scheduler) follow(h *hostSlots) {
	h.follows = true
	for _, s := range h.slots {
		s.round++
		if s.worker != nil && s.worker.State == life.Due {
			s.worker.withdraw()
		}
	}
}

// lead takes over the replacement of a host's workers.
func (sc *scheduler) lead(h *hostSlots) {
	h.follows = false
	h.conn.Send(agent.Request{Charter: &sc.charter})
	for _, s := range h.slots {
		if s.awaitsReplacement() {
			sc.decideRestart(sc.number(s.worker))
		}
	}
	sc.needsFill = sc.needsFill || sc.opts.restart > 0 || !h.lostWorkers
}

// hasWork reports whether the job waits for a worker on a host that it can reach.
func (sc *scheduler) hasWork() bool {
	return sc.restartPending() || slices.ContainsFunc(sc.workers, func(w *worker) bool {
		return (w.State == life.Waiting || w.State == life.Running) && !w.isAway()
	})
}

package launcher

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/backoff"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/membership/input"
)

// Replacement of dead workers (-restart). A new worker takes the dead one's slot after an exponential backoff
// and joins the run like any newcomer. Each slot has a failure score that decays with time; when it exceeds
// -restart, the slot stays empty until the score has decayed.

// scheduleRestart counts the death of worker i, and has it replaced.
func (j *job) scheduleRestart(i int, how string, at time.Time) {
	w := j.workers[i]
	w.slot.failures.Add(at)
	w.mayBeReplaced = w.slot.failures.Count(at) <= j.opts.restart
	w.death = how
	j.decideRestart(i)
}

// decideRestart decides after RestartHold whether to replace worker i, if that is this launcher's task.
func (j *job) decideRestart(i int) {
	w := j.workers[i]
	s := w.slot
	if s.host.follows {
		return
	}
	s.round++
	round := s.round

	j.undecidedRestarts++
	var decide func()
	decide = func() {
		if len(j.joinAddrs()) == 0 && !j.isSettled() { // another host may know peers
			j.timers.after(RestartHold, decide)
			return
		}

		j.undecidedRestarts--
		j.tellNoRestart()
		if s.round == round && !j.stopping() && !j.over && !s.host.gone && (len(j.joinAddrs()) > 0 || j.refounds()) {
			j.replace(i, w.death)
		}
	}
	j.timers.afterBeats(restartBeats, RestartHold/restartBeats, decide)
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
func (j *job) replace(i int, how string) {
	now, s := time.Now(), j.workers[i].slot
	n := s.failures.Count(now)
	if n > j.opts.restart {
		rest := s.failures.Rest(now)
		j.out.Note("worker %d (%s): its slot on host %s has lost %d workers within %v, and stays empty for %v (-restart %d)",
			i, how, s.host.Name, n, console.Round(now.Sub(s.failures.Since)), rest.Round(time.Minute), j.opts.restart)
		round := s.round
		j.timers.after(rest, func() {
			if s.round == round && !j.stopping() && !j.over && !s.host.gone {
				j.out.Note("retrying the empty slot of worker %d on host %s: starting worker %d", i, s.host.Name, len(j.workers))
				j.startReplacement(j.addReplacement(i))
			}
		})
		j.fill() // there may be a spare slot
		return
	}
	next := j.addReplacement(i)
	wait := j.startLater(next, randomPause(n))
	again := fmt.Sprintf("(%s): starts again in %v", how, console.Round(wait))
	j.out.Merger.Say(i, how+" again",
		func() { j.out.Note("worker %d %s as worker %d, restart %d of %d", i, again, next, n, j.opts.restart) },
		func(all []int) {
			j.out.Note("%s (%s): these workers will be restarted in about %v", console.Workers(all), how, console.Round(wait))
		})
}

// addReplacement adds a replacement for worker i, and returns its number.
func (p *pool) addReplacement(i int) (next int) {
	last := p.workers[i]
	next = p.add(last.slot)
	w := p.workers[next]
	w.newcomer, w.state, w.after = true, due, last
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
func (j *job) startLater(i int, wait time.Duration) time.Duration {
	if j.nextBatch != nil {
		if rest := time.Until(j.nextBatch.at); rest > wait/2 && rest < 2*wait {
			j.nextBatch.workers = append(j.nextBatch.workers, i)
			return rest
		}
	}
	b := &joinBatch{time.Now().Add(wait), []int{i}}
	j.nextBatch = b
	j.timers.after(wait, func() {
		if j.nextBatch == b {
			j.nextBatch = nil
		}
		together := len(b.workers)
		if most := j.opts.worker.Membership.Limit; most > 0 {
			together = min(together, most-len(j.joinAddrs()))
		}
		for _, i := range b.workers {
			j.workers[i].batch = together
			j.startReplacement(i)
		}
	})
	return wait
}

// startReplacement starts a scheduled worker, if there is still a run to join.
func (j *job) startReplacement(i int) {
	w, addrs, most := j.workers[i], j.joinAddrs(), j.opts.worker.Membership.Limit
	switch {
	case w.state != due:
	case slices.ContainsFunc(j.hosts, func(h *hostSlots) bool { return h.catchingUp }): // the run may be over
		j.timers.after(RestartHold, func() { j.startReplacement(i) })
	case most > 0 && len(addrs) >= most:
		if !w.toldWaits {
			j.out.Note("worker %d waits to start: the run already has the %d peers that -max-n allows", i, most)
		}
		w.toldWaits = true
		j.timers.after(FirstPause, func() { j.startReplacement(i) })
	case j.over || len(addrs) == 0 && !j.refounds():
		w.state = dropped
	case w.slot.host.conn == nil: // it is filled when there is an agent again
		w.state, w.slot.taken = dropped, false
	default:
		j.start(i, addrs)
	}
}

// refounds reports whether the founder has died before any worker joined, while others still load. They
// will ask at its address, so its replacement founds the run again.
func (p *pool) refounds() bool {
	return p.opts.n > 1 && !p.attached && len(p.opts.join) == 0 && p.opts.step == nil && p.addrsOf <= 1 && len(p.absent(0)) > 0
}

// restartPending reports whether a replacement is still to be started.
func (j *job) restartPending() bool {
	if j.over || j.stopping() || len(j.joinAddrs()) == 0 {
		return false
	}

	expectsWorker := func(h *hostSlots) bool {
		return (h.dialing && h.vacant() > 0) || (h.conn != nil && h.hasRival && slices.ContainsFunc(h.slots, (*slot).awaitsReplacement))
	}
	return j.undecidedRestarts > 0 || j.count(due) > 0 || slices.ContainsFunc(j.hosts, expectsWorker)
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
const FirstPause = backoff.First

func randomPause(failures int) time.Duration { return backoff.Pause(failures, rand.Float64()) }

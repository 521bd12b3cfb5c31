package launcher

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
)

// A watchdog sees to it that the launcher never waits without a word or a way out: for a worker that neither trains nor
// exits, or for a majority that does not come back.
type watchdog struct {
	*pool
	notices *notices

	// idle is for how long all workers have been left behind. Ticks are counted, so that a sleep of this host is not.
	idle time.Duration

	lastTick time.Time
	wokeAt   time.Time // the first tick after the launcher was last suspended
}

const (
	watchTick = time.Second
	// suspensionGap is the time between two ticks beyond which the launcher counts as having been suspended.
	suspensionGap = 3 * watchTick
	// longPause is the time after which the user is told how to end a pause.
	longPause = time.Minute
)

// watch runs at each watchTick.
func (wd *watchdog) watch() {
	wd.timers.after(watchTick, wd.watch)

	// Round drops the monotonic clock, which stands still while this host sleeps.
	if !wd.isUpToDate(time.Now().Round(0)) {
		return
	}
	if wd.stopping() || !wd.isSettled() || wd.isFollower() {
		return
	}

	// What is known of the other workers may be out of date.
	heard := slices.DeleteFunc(slices.Clone(wd.workers), func(w *worker) bool {
		return w.State != life.Running || w.slot.host.isCutOff() || w.slot.host.follows
	})
	wd.killHung(heard)
	wd.endLeftBehind(heard)
	wd.boundPause(heard)
}

// isUpToDate notes a tick, and reports whether the launcher has had time to hear what happened while it was suspended.
// Until then, a pause that ended long ago looks like one that still lasts.
func (wd *watchdog) isUpToDate(now time.Time) bool {
	if !wd.lastTick.IsZero() && now.Sub(wd.lastTick).Abs() > suspensionGap {
		wd.wokeAt = now
	}
	wd.lastTick = now

	return now.Sub(wd.wokeAt).Abs() >= life.NoticeTime
}

// killHung acts on -step-timeout for the workers that cannot do so themselves.
func (wd *watchdog) killHung(heard []*worker) {
	var all []*life.Worker
	for _, w := range heard {
		all = append(all, &w.Worker)
	}

	limit := wd.charter.Rules.StepTimeout
	for _, w := range heard {
		if w.HasHung(all, limit, time.Now()) {
			wd.kill(w, fmt.Sprintf("has not answered its peers for %v (-step-timeout)", limit))
		}
	}
}

// endLeftBehind kills the workers that alone remain of a run that has ended without them.
func (wd *watchdog) endLeftBehind(heard []*worker) {
	if len(heard) == 0 || slices.ContainsFunc(heard, func(w *worker) bool { return !w.IsLeftBehind() }) {
		wd.idle = 0
		return
	}
	wd.idle += watchTick
	if wd.idle <= life.NoticeTime {
		return
	}

	for _, w := range heard {
		if wd.run.IsComplete() || wd.wasEnded() {
			wd.kill(w, "has not exited, although the run has ended without it")
			continue
		}
		wd.notices.once("left behind "+w.id, "waiting for worker %d, which the other peers have left behind: it may be frozen, or cut off; Ctrl-C ends it", wd.number(w))
	}
}

func (wd *watchdog) kill(w *worker, why string) {
	i := wd.number(w)
	wd.notices.once("hung "+w.id, "worker %d %s, so it is killed", i, why)
	wd.signal(syscall.SIGKILL, i)
}

// boundPause acts on -pause-timeout. The hosts that answer leave the run, which is not stopped: the others may
// have the majority, and a later launcher would carry a stop to them.
func (wd *watchdog) boundPause(heard []*worker) {
	hasPaused := func(limit time.Duration) bool {
		return slices.ContainsFunc(heard, func(w *worker) bool { return w.HasPaused(limit, time.Now()) && !w.IsLeftBehind() })
	}

	limit := wd.charter.Rules.PauseTimeout
	if limit == 0 && hasPaused(longPause) {
		wd.notices.once(fmt.Sprint("pause ", wd.addrsOf), "training has been paused for %v, because most peers do not answer. "+
			"New workers cannot take their place. Ctrl-C ends the run, and -pause-timeout limits such a wait", longPause)
	}

	var why string
	switch {
	case wd.hasGivenUp():
		return
	case hasPaused(limit):
		why = fmt.Sprintf("the peers have lacked a majority for %v (-pause-timeout)", limit)
	case wd.hasLinkPaused(limit):
		why = fmt.Sprintf("training has been paused for %v (-pause-timeout), because %s", limit, wd.notices.linkPause.cause)
	default:
		return
	}

	wd.givenUpView = wd.addrsOf
	for _, h := range wd.hosts {
		if h.conn != nil && !h.isCutOff() {
			h.conn.Send(agent.Request{Evict: why})
		}
	}
}

// hasLinkPaused reports whether a broken link has kept the run below -min-n for some time. A limit of 0 is never reached.
func (wd *watchdog) hasLinkPaused(limit time.Duration) bool {
	p := wd.notices.linkPause
	return limit > 0 && !p.since.IsZero() && p.view == wd.addrsOf && time.Since(p.since) >= limit
}

// hasGivenUp reports whether -pause-timeout has passed, and no later view has become known since.
func (p *pool) hasGivenUp() bool { return p.givenUpView > 0 && p.givenUpView == p.addrsOf }

package agent

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
	"github.com/ringrun/ringrun/elastic/event"
)

// progress follows the workers of an agent by their events, for the decisions that a batchJob makes without a launcher.
// It does not read the keeper's records, whose lock is held while an event waits for the detour.
type progress struct {
	mu      sync.Mutex
	run     life.Run
	running map[int]*tenant
	alarm   bool // a ring has broken since the last takeAlarm
	stopped bool // the worker that exited last had been asked to
	gaveUp  bool // the agent itself has asked
}

func newProgress() *progress { return &progress{running: map[int]*tenant{}} }

func (p *progress) observe(e Event, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()

	w := p.running[e.Worker]
	switch {
	case e.Kind == EvStarted:
		p.running[e.Worker] = &tenant{Worker: life.Worker{State: life.Running}, began: now}
	case w == nil:
	case e.Kind == EvExited:
		p.stopped = w.WasAsked() || w.Part == life.Drained
		delete(p.running, e.Worker)
	case e.Kind == EvReport:
		report := parseReport(e)
		p.run.Report(&w.Worker, report, now)
		p.alarm = p.alarm || report.Kind == event.Broken || report.Kind == event.Silent || report.Kind == event.Paused
	}
}

// parseReport returns the worker's event in an EvReport, or the zero Event.
func parseReport(e Event) (report event.Event) {
	_ = json.Unmarshal(e.Line, &report) // the launcher reports a line that is not JSON
	return report
}

// takeAlarm reports whether a worker has lost a peer since the last call.
func (p *progress) takeAlarm() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	alarm := p.alarm
	p.alarm = false
	return alarm
}

// isLast notes that a worker has exited. It reports whether all others have too, unless it was asked to leave: that must
// not be delayed.
func (p *progress) isLast(exit Event) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	w := p.running[exit.Worker]
	if w == nil {
		return false
	}
	p.run.Exit(&w.Worker, exit.Status, exit.Signal)

	for _, other := range p.running {
		if other.runs() {
			return false
		}
	}
	return !w.WasAsked()
}

// stuckFor returns for how long all workers have been waiting for other peers. Without the first node, a worker that
// has not joined is waiting too, since the founder was there.
func (p *progress) stuckFor(now time.Time, firstNodeIsLost bool) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()

	var latest time.Time
	for _, w := range p.running {
		since := w.PausedAt
		if !w.Joined && firstNodeIsLost {
			since = w.began
		}
		if since.IsZero() || w.Part == life.Complete || w.Part == life.Outlived {
			return 0
		}
		if since.After(latest) {
			latest = since
		}
	}

	if latest.IsZero() {
		return 0
	}
	return now.Sub(latest)
}

// giveUp notes that the agent stops the workers.
func (p *progress) giveUp() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gaveUp = true
}

// outcome returns how the workers have ended, if all have.
func (p *progress) outcome() (o slurm.Outcome, isIdle bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	switch {
	case len(p.running) > 0:
		return "", false
	case p.run.IsComplete():
		return slurm.Finished, true
	case p.stopped && !p.gaveUp:
		return slurm.Stopped, true
	}
	return slurm.Failed, true
}

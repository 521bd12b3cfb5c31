package agent

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
	"github.com/ringrun/ringrun/elastic/event"
)

// progress follows the workers of an agent by their events, for the decisions that a batchJob makes without a launcher.
type progress struct {
	mu       sync.Mutex
	running  map[int]*workerProgress
	grace    time.Duration
	alarm    bool // a ring has broken since the last takeAlarm
	finished bool // a worker has seen the end of the run
	stopped  bool // the worker that exited last had been asked to
	gaveUp   bool // the agent itself has asked
	training int  // the greatest event.Event.Training
}

type workerProgress struct {
	started  time.Time
	paused   time.Time // since when it has lacked a majority; zero if it has one
	joined   bool
	complete bool // it has made all steps, and may be evaluating
	asked    bool // to leave
	exited   bool // its exit is being passed on
	training int  // its last event.Event.Training
}

func newProgress() *progress { return &progress{running: map[int]*workerProgress{}} }

func (p *progress) observe(e Event, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()

	w := p.running[e.Worker]
	switch {
	case e.Kind == EvStarted:
		p.running[e.Worker] = &workerProgress{started: now}
	case w == nil:
	case e.Kind == EvExited:
		p.stopped = w.asked
		delete(p.running, e.Worker)
	case e.Kind == EvReport:
		report := parseReport(e)
		p.observeTraining(w, report)
		p.observeReport(w, report.Kind, now)
	}
}

// parseReport returns the worker's event in an EvReport, or the zero Event.
func parseReport(e Event) (report event.Event) {
	_ = json.Unmarshal(e.Line, &report) // the launcher reports a line that is not JSON
	return report
}

// observeTraining takes back the end of the run when the program turns out to have a further training.
func (p *progress) observeTraining(w *workerProgress, report event.Event) {
	next := report.Training
	if report.Kind == event.Skips && !report.Late {
		w.asked = true
		if w.complete {
			next = max(w.training, 1) + 1
		}
	}

	if next > w.training {
		w.training = next
		w.complete = false
	}
	if next > p.training {
		p.training = next
		p.finished = false
	}
}

func (p *progress) observeReport(w *workerProgress, kind event.Kind, now time.Time) {
	switch kind {
	case event.Broken, event.Silent:
		p.alarm = true
	case event.Paused:
		p.alarm = true
		w.paused = now
	case event.View, event.Resumed:
		w.joined = true
		w.paused = time.Time{}
	case event.Complete:
		w.complete = true
	case event.Again:
		w.complete = false
	case event.Done, event.Over:
		w.complete = true
		p.finished = p.finished || w.training == p.training
	case event.Draining, event.Drained, event.Ending:
		w.asked = true
	}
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
func (p *progress) isLast(worker int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	w := p.running[worker]
	if w == nil {
		return false
	}
	w.exited = true

	for _, other := range p.running {
		if !other.exited {
			return false
		}
	}
	return !w.asked
}

// stuckFor returns for how long all workers have been waiting for other peers. Without the first node, a worker that
// has not joined is waiting too, since the founder was there.
func (p *progress) stuckFor(now time.Time, firstNodeIsLost bool) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()

	var latest time.Time
	for _, w := range p.running {
		since := w.paused
		if !w.joined && firstNodeIsLost {
			since = w.started
		}
		if since.IsZero() || w.complete {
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

func (p *progress) setGrace(grace time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.grace = grace
}

// giveUp notes that the agent stops the workers, and returns the time that they have for it.
func (p *progress) giveUp() (grace time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.gaveUp = true
	return p.grace
}

// outcome returns how the workers have ended, if all have.
func (p *progress) outcome() (o slurm.Outcome, isIdle bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	switch {
	case len(p.running) > 0:
		return "", false
	case p.finished:
		return slurm.Finished, true
	case p.stopped && !p.gaveUp:
		return slurm.Stopped, true
	}
	return slurm.Failed, true
}

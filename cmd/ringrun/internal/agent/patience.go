package agent

import (
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// An agent that stops its workers by itself gives them the time for their last checkpoint, as a launcher does.

// LongestPatience limits that time, since no user may be there to end a worker that hangs.
const LongestPatience = time.Hour

// followCheckpoint takes a report of a worker.
func (a *agent) followCheckpoint(w *worker, report event.Event) {
	a.liveMu.Lock()
	defer a.liveMu.Unlock()

	switch report.Kind {
	case event.HasState:
		w.hasSteps = w.isPatient
	case event.Done, event.Drained, event.Failed, event.Over:
		if w.hasSteps {
			a.savedAt = time.Now()
		}
		w.hasSteps = false
	}
}

// isStopOverdue reports whether the workers have had their time to exit.
func (a *agent) isStopOverdue(stoppedAt, now time.Time) bool {
	grace := a.system.Grace()

	a.liveMu.Lock()
	defer a.liveMu.Unlock()
	for _, w := range a.live {
		if w.hasSteps {
			grace = LongestPatience
		}
	}
	return now.Sub(stoppedAt) > grace && (grace == LongestPatience || now.Sub(a.savedAt) > grace)
}

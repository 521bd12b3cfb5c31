package launcher

import (
	"maps"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/elastic/event"
)

// A stop waits for the last checkpoint, and a run fails if no host has written it.

// lastCheckpoints collects the reports of the peers that have left.
type lastCheckpoints struct {
	saved    map[int]uint64      // the most steps on any host, by the number of the training
	failures map[int]event.Event // the one with the most steps, likewise
	savedAt  time.Time           // when the latest was reported
}

func (l *lastCheckpoints) add(training int, r event.Event) {
	if l.saved == nil {
		l.saved, l.failures = map[int]uint64{}, map[int]event.Event{}
	}

	switch {
	case r.Error == "":
		l.saved[training] = max(l.saved[training], r.Steps)
		l.savedAt = time.Now()
	case r.Steps > l.failures[training].Steps:
		l.failures[training] = r
	}
}

// lostSteps describes the steps that are in no host's checkpoint. It returns "" if there are none, or if the peers of
// other launchers go on with them.
func (p *pool) lostSteps() string {
	if p.views.others() && !p.run.Over && !p.wasEnded() {
		return ""
	}

	l := &p.checkpoints
	for _, training := range slices.Sorted(maps.Keys(l.failures)) {
		if failure := l.failures[training]; failure.Steps > l.saved[training] {
			return failure.Error
		}
	}
	return ""
}

// awaitsCheckpoint reports whether a stop must not kill the workers yet, although -grace has passed.
func (sd *shutdown) awaitsCheckpoint() bool {
	c := &sd.opts.worker
	if !c.Patient || c.Checkpoint.Dir == "" || sd.stopSignal == 0 || sd.stage != terminating || sd.run.Fixed {
		return false
	}

	// Once one host has the checkpoint, the others get as long again, since a worker may hang.
	if savedAt := sd.checkpoints.savedAt; savedAt.After(sd.stoppedAt) {
		return time.Since(savedAt) < savedAt.Sub(sd.stoppedAt)+sd.grace()
	}

	hasSteps := func(w *worker) bool {
		return w.State == life.Running && !w.isAway() && w.Joined && !w.Training.Failed && !sd.views.finished[w.id]
	}
	if !slices.ContainsFunc(sd.workers, hasSteps) {
		return false
	}
	sd.notices.once("awaits step", "waiting for the end of the step, and for the last checkpoint; a second signal gives up the steps since the one before")
	return true
}

package launcher

import (
	"math"

	"github.com/ringrun/ringrun/elastic/event"
)

// A program may train several times. Its workers form the group of each later training themselves, and count views and
// steps from the beginning again. The launcher follows the newest training, and reports to the waiting workers which
// other workers will not come.

// isStale reports whether an event tells of a training that is no longer the newest, and needs no handling.
func (p *pool) isStale(w *worker, kind event.Kind) bool {
	switch kind {
	case event.Done, event.HasState, event.View, event.AllHaveState, event.Few, event.Saved, event.Restored, event.Idle, event.Lingers:
		return w.Training.Number != p.run.Training
	}
	return false
}

// beginTraining forgets the views and steps of the previous training.
func (j *job) beginTraining(number int) {
	n := j.notices
	n.tellViews(true)
	n.tellRestored()
	j.out.Note("training %d begins", number)

	// Whether a failure counts depends on view numbers, so it is decided now. An error between two trainings counts.
	for _, w := range j.workers {
		w.State = j.judge.fate(w)
		w.LastView = math.MaxUint64
	}

	if j.run.Training == 0 {
		j.announcer.assistMeetings(j.system.peers(j.cred))
	}
	j.announcer.announcingEnd = false
	j.addrsOf = 0
	j.views = viewLog{founding: j.remaining() > 1 || j.views.others(), single: j.views.single, index: j.views.index, finished: j.views.finished, former: j.views.former}

	n.end = lastNotice{}
	n.stalls = stallLog{}
	n.saved = 0
	n.lastFew = 0
	for _, key := range []string{"restored", "idle", "lingers"} {
		delete(n.said, key)
	}
}

// tellNoRestart explains, once, why a worker that has died in a later training is not replaced.
func (n *notices) tellNoRestart() {
	if n.run.Training > 0 && !n.run.Done && !n.stopping() && n.takesPart() {
		n.once("no restart", "workers are not replaced after the first training, because a new process would begin with that one; the other workers continue")
	}
}

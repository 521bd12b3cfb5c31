package launcher

import (
	"fmt"
	"math"
	"net/url"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic/event"
)

// A program may train several times. Its workers form the group of each later training themselves, and count views and
// steps from the beginning again. The launcher follows the newest training, and reports to the waiting workers which
// other workers will not come. pool.over stays set after the first training, because no new process can join a later one.

// trainings is the launcher's state for such a program. Its zero value is that of the first training.
type trainings struct {
	// number is that of the newest training: 0 for the first, as in events, and then 2, 3 and so on.
	number int
	// done is set when a worker has seen the end of the newest training.
	done bool
	// skipped is set when a worker has completed the newest training, and was drained before the next.
	skipped bool
	// toldNoRestart is set once the user knows that workers are not replaced.
	toldNoRestart bool
}

// A workerTraining is a worker's place among the trainings.
type workerTraining struct {
	number int  // see trainings.number
	waits  bool // it has begun a later training, and has not yet trained in it
	skips  bool // it has left, so Run fails from now on
	failed bool // it has reported an error
}

// followTrainings handles what an event means for the sequence of trainings. It returns false if the event needs no
// further handling, such as a view of an earlier training.
func (j *job) followTrainings(w *worker, r event.Event) bool {
	current := w.training.number == j.trainings.number

	switch r.Kind {
	case event.Joining:
		w.training.failed = false
		if r.Training > w.training.number {
			j.entersTraining(w, r.Training)
		}
	case event.Skips:
		j.skipsTraining(w, r)
	case event.Failed:
		w.training.failed = true
	case event.Done, event.Over:
		w.training.failed = false
		j.trainings.done = j.trainings.done || current
		if r.Kind == event.Done {
			w.part = complete
			return current
		}
	case event.HasState:
		w.training.waits = false
		return current
	case event.View, event.AllHaveState, event.Few, event.Saved, event.Restored, event.Idle, event.Lingers:
		return current
	}
	return true
}

// entersTraining records that a worker has begun a later training.
func (j *job) entersTraining(w *worker, number int) {
	if number > j.trainings.number {
		j.beginTraining(number)
	}
	w.training = workerTraining{number: number, waits: true}
	w.part = training
	w.lastView = 0
}

// beginTraining forgets the views and steps of the previous training.
func (j *job) beginTraining(number int) {
	n := &j.notices
	n.tellViews(true)
	n.tellRestored()
	j.out.Note("training %d begins", number)

	// Whether a failure counts depends on view numbers, so it is decided now. An error between two trainings counts.
	for _, w := range j.workers {
		w.state = j.fate(w)
		w.lastView = math.MaxUint64
	}

	if j.trainings.number == 0 {
		j.assistMeetings(runs.ClientOf(j.cred))
	}
	j.trainings = trainings{number: number, toldNoRestart: j.trainings.toldNoRestart}
	j.over = true
	j.announcingEnd = false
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

// skipsTraining records that Run has refused a worker which had left the run or missed a training.
func (j *job) skipsTraining(w *worker, r event.Event) {
	w.training.skips = true
	w.ask(final)
	if r.Late {
		w.part = outlived
		return
	}

	if w.training.number == j.trainings.number && w.part == complete {
		j.trainings.skipped = true
	}
	w.part = drained
}

// meetingInterval is the pause between two rounds of assistMeetings.
const meetingInterval = 250 * time.Millisecond

// assistMeetings keeps reporting to the waiting workers which workers will not come; see membership.Meeting.
func (j *job) assistMeetings(client *runs.Client) {
	j.timers.after(meetingInterval, func() { j.assistMeetings(client) })

	var gone []string
	for id, i := range j.views.index {
		if w := j.workers[i]; w.state != running || w.training.skips || w.training.failed {
			gone = append(gone, id)
		}
	}

	for _, w := range j.workers {
		begun := w.training.number < j.trainings.number || j.trainings.done || j.views.trained > 0
		hasNews := begun || len(gone) > 0
		if w.state != running || !w.training.waits || !hasNews || !w.beingTold.CompareAndSwap(false, true) {
			continue
		}

		addr := w.addr
		query := url.Values{"training": {fmt.Sprint(w.training.number)}, "gone": gone, "begun": {fmt.Sprint(begun)}}
		j.background.Go(func() {
			defer w.beingTold.Store(false)
			_ = client.Post(j.ctx, addr, "/meeting?"+query.Encode()) // a failure is retried in the next round
		})
	}
}

// tellNoRestart explains, once, why a worker that has died in a later training is not replaced.
func (j *job) tellNoRestart() {
	t := &j.trainings
	if t.number == 0 || t.done || t.toldNoRestart || j.stopping() || !j.takesPart() {
		return
	}
	t.toldNoRestart = true
	j.out.Note("workers are not replaced after the first training, because a new process would begin with that one; the other workers continue")
}

// excuseSkips corrects the final states of the workers that Run has refused. Their programs usually exit with that
// error, but the workers have only left the run or missed it.
func (j *job) excuseSkips() {
	for _, w := range j.workers {
		switch {
		case !w.training.skips || w.state == running:
		case w.part == drained:
			w.state = finished
		default:
			w.state = missed
		}
	}
}

// isComplete reports whether the newest training has ended, and no later one was skipped.
func (j *job) isComplete() bool {
	t := j.trainings
	return j.over && !t.skipped && (t.number == 0 || t.done)
}

// lostTraining reports whether the workers that were to continue have all died, in a later training or before it.
// Workers that have left earlier must not make the job look finished.
func (j *job) lostTraining() bool {
	t := j.trainings
	hasSeveral := t.number > 0 || slices.ContainsFunc(j.workers, func(w *worker) bool { return w.training.skips })
	endedWell := func(w *worker) bool {
		leftEarly := w.part == drained && j.isComplete()
		return w.training.number == t.number && w.state == finished && !leftEarly
	}
	return hasSeveral && !slices.ContainsFunc(j.workers, endedWell)
}

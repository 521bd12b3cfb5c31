package life

import (
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// A Run is what one supervisor knows of the run as a whole.
type Run struct {
	Founded  bool // the run exists, so workers can join it
	Stopping bool // all workers have been asked to end

	// Over is set when the run has ended, or at least its first training. No new process can join a later one.
	Over bool
	// Training is the number of the newest training: 0 for the first, as in events, and then 2, 3 and so on.
	Training int
	// Done is set when a worker has seen the end of the newest training.
	Done bool
	// Skipped is set when a worker has completed the newest training, and was drained before the next.
	Skipped bool

	Fixed   bool // the workers have fixed ranks, so none is replaced alone
	Resizes bool // they use hvd.elastic, and so come and go as in any other run
}

// Report takes an event that a running worker has reported.
func (r *Run) Report(w *Worker, e event.Event, now time.Time) {
	isCurrent := w.Training.Number == r.Training

	switch e.Kind {
	case event.Joining:
		if e.Training > r.Training {
			r.Training = e.Training
			r.Over = true
			r.Done = false
			r.Skipped = false
		}
	case event.Done, event.Over:
		r.Over = true
		r.Done = r.Done || isCurrent
	case event.Skips:
		r.Skipped = r.Skipped || (isCurrent && w.Part == Complete && !e.Late)
	case event.Fixed, event.Resizable:
		r.Resizes = r.Resizes || e.Kind == event.Resizable
		r.Fixed = !r.Resizes
	case event.View:
		if !isCurrent {
			return // each training numbers its views anew
		}
	}
	w.report(e, now)
}

// IsComplete reports whether the newest training has ended, and no later one was skipped.
func (r *Run) IsComplete() bool {
	return r.Over && !r.Skipped && (r.Training == 0 || r.Done)
}

// TakesNewcomers reports whether it is of any use to start a worker.
func (r *Run) TakesNewcomers() bool { return r.Founded && !r.Stopping && !r.Over && !r.Fixed }

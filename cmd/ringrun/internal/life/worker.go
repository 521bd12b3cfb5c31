// Package life is the one account of a worker's life, which launchers and agents share. It folds what workers report,
// and how they exit, into a Worker each and one Run. From these it answers what an exit means, and whether and when the
// slot is filled again. It has no clock and does no I/O.
//
// Who starts a replacement is not decided here; see the type leadership in package agent.
package life

import (
	"syscall"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// A Worker is what is known of one process of the user's program. A replacement is another Worker.
type Worker struct {
	State    State
	Part     Part
	Reason   Reason
	Training Training

	Newcomer bool   // it was not among the initial workers
	Called   bool   // its program has called elastic.Run
	Joined   bool   // it was in a view
	LastView uint64 // the number of the last view that had it
	Addr     string // where it listens; "": it does not yet
	Why      string // its own report of a failure

	// PausedAt is since when it has lacked a majority. It is zero if it has one.
	PausedAt time.Time
	// WasCutOff is set if it has lost its launcher since its last view, or has exited while the launcher missed a host.
	WasCutOff bool
	// Ends is set if it has reported that it was asked to end, as by ringrun stop.
	Ends bool

	missedAt    time.Time // since when the other peers have gone on without it; zero if they have not
	resumedAt   time.Time // when its last pause ended
	drains      bool      // it has begun to leave between two steps
	quits       bool      // it has left because its own loop has ended, and not on request
	wasRefused  bool      // its agent could not start it
	endedBy     syscall.Signal
	withinLimit bool // it has died, and -restart allows a replacement at once
}

// A State is a worker's place in its life cycle; all from Finished on are final.
type State int

const (
	Waiting  State = iota // not started: it waits for worker 0 to create the run
	Due                   // not started: a scheduled replacement
	Running               // the agent was asked to start it, and has reported no exit
	Finished              // exited with status 0
	Failed                // exited with another status
	Killed                // by a signal, or with its host; or it failed and is not needed
	Dropped               // never started, or failed to join a run that had ended
	Missed                // exited with status 0 after it found that the run had ended
	Deserted              // exited with status 0 in the middle of the run
)

// A Part is the progress in the run that a worker last reported.
type Part int

const (
	Trains   Part = iota
	Complete      // it has completed all steps
	Drained       // it has left between two steps
	Outlived      // the run has ended without it
)

// A Reason is why a worker that exits is not replaced. All from Asked on are requests to exit.
type Reason int

const (
	None    Reason = iota
	Final          // a replacement would fail in the same way
	Late           // it was excluded from the group, and returned after the run had ended
	Asked          // by the user
	Evicted        // because its host shuts down, or has waited too long for the others
	Removed        // because its host or slot is no longer listed
)

// A Training is a worker's place among the trainings of a program that has several.
type Training struct {
	Number int  // see Run.Training
	Waits  bool // it has begun a later training, and has not yet trained in it
	Skips  bool // it has left, so elastic.Run fails from now on
	Failed bool // it has reported an error
}

// Ask records that the worker was asked to end.
func (w *Worker) Ask(why Reason) { w.Reason = max(w.Reason, why) }

// SeenIn records that a view has the worker. Other peers may report that before it does, or after its death.
func (w *Worker) SeenIn(view uint64) {
	if view > w.LastView {
		w.LastView = view
		w.missedAt = time.Time{}
	}
	w.Joined = true
}

// MissingFrom records that a view does not have the worker.
func (w *Worker) MissingFrom(view uint64, now time.Time) {
	if w.Joined && view > w.LastView && w.missedAt.IsZero() {
		w.missedAt = now
	}
}

// IsPaused reports whether the worker lacks a majority.
func (w *Worker) IsPaused() bool { return !w.PausedAt.IsZero() }

// WasAsked reports whether the worker was asked to leave, by a supervisor or by anyone else.
func (w *Worker) WasAsked() bool {
	// A peer also drains by itself: when its loop has ended, and after some errors, such as that of a save.
	drainsUnasked := w.quits || (w.Training.Failed && w.Reason == None)
	return w.Reason >= Asked || (w.drains && !drainsUnasked)
}

// report is the worker's part of Run.Report.
func (w *Worker) report(e event.Event, now time.Time) {
	switch e.Kind {
	case event.Joining:
		w.joins(e.Training)
	case event.Listening:
		w.Called = true
		w.Addr = e.Addr
		w.missedAt = time.Time{} // it lives, and is joining again
	case event.View:
		w.Called = true // a journal may have dropped its first reports
		w.PausedAt = time.Time{}
		w.WasCutOff = false
		w.SeenIn(e.Epoch)
	case event.HasState:
		w.Training.Waits = false

	case event.Paused:
		if !w.IsPaused() {
			w.PausedAt = now
		}
	case event.Resumed:
		w.resumedAt = now
		w.PausedAt = time.Time{}

	case event.Complete:
		w.Part = Complete
	case event.Again:
		w.Part = Trains
	case event.Done:
		w.Part = Complete
		w.Training.Failed = false
	case event.Over:
		w.Part = Outlived
		w.Training.Failed = false

	case event.Draining:
		w.drains = true
	case event.Drained:
		w.Part = Drained
		w.drains = true
		w.quits = e.Error != ""
	case event.Ending:
		w.Ends = true
		w.Ask(Asked)
	case event.Skips:
		w.skips(e.Late)
	case event.Failed:
		w.fails(e)
	}
}

// joins records a call of elastic.Run.
func (w *Worker) joins(training int) {
	w.Called = true
	w.Training.Failed = false
	w.missedAt = time.Time{}

	if training > w.Training.Number {
		w.Training = Training{Number: training, Waits: true}
		w.Part = Trains
		w.LastView = 0
	}
}

// skips records that elastic.Run has refused a worker which had left the run, or is too late for a training.
func (w *Worker) skips(isLate bool) {
	w.Training.Skips = true
	w.Ask(Final)
	if isLate {
		w.Part = Outlived
		return
	}
	w.Part = Drained
	w.drains = true
}

// fails records the worker's own report of a failure.
func (w *Worker) fails(e event.Event) {
	w.Why = e.Error
	w.Training.Failed = true

	switch {
	case w.Reason >= Asked:
	case e.Late:
		w.Reason = Late
	case e.Final:
		w.Reason = Final
	default:
		w.Reason = None
	}
}

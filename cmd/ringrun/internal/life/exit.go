package life

import (
	"syscall"
	"time"
)

// What the exit of a worker means: for its state, for its slot, and for the exit status of the job.

// Exit gives a worker its final state. signal is 0 unless one has killed the process.
func (r *Run) Exit(w *Worker, status int, signal syscall.Signal) {
	w.endedBy = signal

	switch {
	case signal == syscall.SIGTERM && w.Part == Drained:
		w.State = Finished // the peer left the run cleanly; SIGTERM killed only its wrapper script
	case signal != 0:
		w.State = Killed

	case status == 0 && w.Part == Outlived:
		w.State = Missed
	case status == 0 && r.expectsTraining(w):
		w.State = Deserted
	case status == 0:
		w.State = Finished

	case w.Newcomer && !w.Joined && r.Over:
		w.State = Dropped // it failed only because the run had ended before it could join
	case w.Reason >= Late && !r.Stopping:
		w.State = Killed // it was excluded or asked to leave, so its error does not make the job fail
	default:
		w.State = Failed
	}
}

// expectsTraining reports whether a worker has no reason to exit: the run is under way, and the worker has neither
// reported its last step nor been asked to leave.
func (r *Run) expectsTraining(w *Worker) bool {
	// A script with fixed ranks decides for itself when it is done.
	if r.Fixed && w.Joined {
		return false
	}
	return w.Part == Trains && w.Reason < Asked && !r.Stopping && r.Founded
}

// Refuse takes the place of Run.Exit for a worker that its agent could not start.
func (w *Worker) Refuse() {
	w.State = Failed
	w.wasRefused = true
}

// A Slot is room for one worker at a time. It remembers how many have died in it.
type Slot struct {
	Failures Score
}

// Vacate takes the slot's worker after its exit, and reports whether it is to be replaced, provided that the run
// TakesNewcomers by then. limit is the value of -restart.
func (s *Slot) Vacate(w *Worker, limit int, now time.Time) (refills bool) {
	if limit == 0 || !w.isReplaceable() {
		return false
	}

	s.Failures.Add(now)
	w.withinLimit = s.Failures.Count(now) <= limit
	return true
}

// Delay returns how long the slot stays empty. It rests, for long, if its failures exceed limit. chance is in [0, 1).
func (s *Slot) Delay(limit int, now time.Time, chance float64) (delay time.Duration, rests bool) {
	failures := s.Failures.Count(now)
	if failures > limit {
		return s.Failures.Rest(now), true
	}
	return Pause(failures, chance), false
}

func (w *Worker) isReplaceable() bool {
	switch {
	case w.State != Failed && w.State != Killed:
		return false
	case w.WasAsked(), isRequest(w.endedBy):
		return false
	case !w.Joined && !w.Newcomer:
		return false // the program cannot start here, so a replacement would fail too
	}
	return w.Reason == None || w.wasInMinority()
}

// isRequest reports whether a worker that a signal has ended was asked to end.
func isRequest(s syscall.Signal) bool {
	return s == syscall.SIGTERM || s == syscall.SIGINT || s == syscall.SIGHUP
}

// wasInMinority reports whether a worker has ended on the losing side of a partition. It then counts as lost with its host.
func (w *Worker) wasInMinority() bool { return w.IsPaused() && w.WasCutOff }

// MayBeReplaced reports whether the worker has died, and its slot need not rest.
func (w *Worker) MayBeReplaced() bool { return w.withinLimit }

// HoldsReplacements reports whether no worker should start while this one runs. The whole run may be stopping, and a
// newcomer would take over its state and carry on.
func (w *Worker) HoldsReplacements() bool { return w.State == Running && w.Ends && w.Part == Trains }

// Fate returns the state with which a worker counts for the exit status. isOutlived is set if the other peers have made
// a step without it. An error after the last step stays a failure: the worker may have been saving the result.
func (w *Worker) Fate(isOutlived bool) State {
	if w.State != Failed || !isOutlived {
		return w.State
	}

	// Such a newcomer has another program, or other libraries. The run is none the worse for it.
	wasTurnedAway := w.Newcomer && (w.wasRefused || w.Reason == Final)
	if w.withinLimit || w.wasInMinority() || w.WasAsked() || wasTurnedAway {
		return Killed
	}
	return Failed
}

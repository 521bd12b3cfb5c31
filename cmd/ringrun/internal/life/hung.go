package life

import (
	"slices"
	"time"
)

// Workers that neither train nor exit: they are frozen, or hang in a step, or are cut off.

// NoticeTime is how long a worker has to notice what the other peers know, such as a pause or the end of the run, before
// its silence counts against it.
const NoticeTime = 10 * time.Second

// IsLeftBehind reports whether the other peers have gone on without a worker that has neither left in order nor exited.
func (w *Worker) IsLeftBehind() bool { return w.seemsToTrain() && !w.missedAt.IsZero() }

func (w *Worker) seemsToTrain() bool {
	handlesError := w.Training.Failed && !w.WasAsked()
	return w.State == Running && w.Joined && w.Part == Trains && !handlesError
}

// HasHung reports whether a worker is to be killed for -step-timeout, whose value is limit. That is so if for this time
// it has been left behind, or others have lacked a majority in its view. A worker that is only cut off reports a pause too.
func (w *Worker) HasHung(others []*Worker, limit time.Duration, now time.Time) bool {
	if limit == 0 || !w.seemsToTrain() || w.IsPaused() {
		return false
	}
	limit = max(limit, NoticeTime)
	if now.Sub(w.resumedAt) < limit {
		return false // it may only be the first to report the end of a pause
	}
	if w.IsLeftBehind() {
		return now.Sub(w.missedAt) >= limit
	}

	return slices.ContainsFunc(others, func(other *Worker) bool {
		return other.LastView == w.LastView && other.Training.Number == w.Training.Number && other.HasPaused(limit, now)
	})
}

// HasPaused reports whether a running worker has lacked a majority for some time. A limit of 0 is never reached.
func (w *Worker) HasPaused(limit time.Duration, now time.Time) bool {
	return limit > 0 && w.seemsToTrain() && w.IsPaused() && now.Sub(w.PausedAt) >= limit
}

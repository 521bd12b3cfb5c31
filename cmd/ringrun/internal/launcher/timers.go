package launcher

import (
	"slices"
	"time"
)

// timers holds functions that the job's event loop must call later. The loop calls due whenever timer fires, so
// the functions run in its goroutine and may use the job's state without a lock.
type timers struct {
	// timer fires when the first task is due.
	timer *time.Timer
	// tasks is sorted by time, the earliest first.
	tasks []task
}

// A task is a function and the time at which to call it.
type task struct {
	at time.Time
	do func()
}

func newTimers() *timers {
	return &timers{timer: stoppedTimer()}
}

// stoppedTimer returns a timer that does not fire until it is reset.
func stoppedTimer() *time.Timer {
	timer := time.NewTimer(time.Hour)
	timer.Stop()
	return timer
}

// after schedules a call of do when d has passed.
func (t *timers) after(d time.Duration, do func()) {
	t.tasks = append(t.tasks, task{time.Now().Add(d), do})
	slices.SortStableFunc(t.tasks, func(a, b task) int { return a.at.Compare(b.at) })
	t.reset()
}

// afterBeats calls do after n consecutive waits of one beat. A suspension of this host uses up only one of
// them, so the events that piled up meanwhile are handled before do is called.
func (t *timers) afterBeats(n int, beat time.Duration, do func()) {
	if n == 0 {
		do()
		return
	}
	t.after(beat, func() { t.afterBeats(n-1, beat, do) })
}

// due calls the functions whose time has come. They may schedule further tasks.
func (t *timers) due() {
	for len(t.tasks) > 0 && time.Until(t.tasks[0].at) <= 0 {
		do := t.tasks[0].do
		t.tasks = t.tasks[1:]
		do()
	}
	t.reset()
}

// reset sets the timer for the earliest task.
func (t *timers) reset() {
	if len(t.tasks) > 0 {
		t.timer.Reset(time.Until(t.tasks[0].at))
	}
}

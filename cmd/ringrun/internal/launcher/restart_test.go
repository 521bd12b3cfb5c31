package launcher

import (
	"slices"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// Workers that take the places of some that have died together start together, and know how many
// they are. One whose place has failed before waits longer.
func TestReplacementsStartTogether(t *testing.T) {
	j := newJob(options{}, runs.Credential{}, runs.Records{}, nil)
	first := j.scheduler.startLater(8, time.Second)
	batch := j.scheduler.nextBatch
	for i := 9; i < 12; i++ {
		if wait := j.scheduler.startLater(i, first*5/4); wait > first {
			t.Errorf("worker %d starts after %v, the first one after %v", i, wait, first)
		}
	}
	if wait := j.scheduler.startLater(12, 4*time.Second); wait != 4*time.Second {
		t.Errorf("one that is to wait for 4s starts after %v", wait)
	}
	if want := []int{8, 9, 10, 11}; !slices.Equal(batch.workers, want) {
		t.Errorf("workers %v start together, want %v", batch.workers, want)
	}
}

func TestRestarts(t *testing.T) {
	for s, want := range map[string]restarts{"never": 0, "0": 0, "3": 3, "-1": -1, "often": -1, "": -1, "3x": -1} {
		var r restarts
		err := r.Set(s)
		if (err != nil) != (want < 0) || err == nil && r != want {
			t.Errorf("-restart %q: %d, %v; want %d", s, r, err, want)
		}
	}
}

// However long this host pauses, a beat is one.
func TestTimersInBeats(t *testing.T) {
	a, done := newTimers(), false
	a.afterBeats(3, time.Hour, func() { done = true })
	for beat := range 3 {
		if done {
			t.Fatalf("done after %d beats of 3", beat)
		}
		a.tasks[0].at = time.Now().Add(-24 * time.Hour)
		a.due()
	}
	if !done {
		t.Error("not done after 3 beats")
	}
}

func TestTimers(t *testing.T) {
	a := newTimers()
	var did []string
	a.after(-time.Second, func() { did = append(did, "second") }) // what is late already is done in order, however slow we are
	a.after(time.Hour, func() { did = append(did, "too early") })
	a.after(time.Millisecond, func() { did = append(did, "soon") })
	a.after(-time.Minute, func() {
		did = append(did, "first")
		a.after(0, func() { did = append(did, "at once") })
	})
	for len(did) < 4 {
		<-a.timer.C
		a.due()
	}
	slices.Sort(did[2:])
	if want := []string{"first", "second", "at once", "soon"}; !slices.Equal(did, want) {
		t.Errorf("done: %q, want %q", did, want)
	}
}

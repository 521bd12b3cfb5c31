package launcher

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// Workers that take the places of some that have died together start together, and know how many
// they are. One whose place has failed before waits longer.
func TestReplacementsStartTogether(t *testing.T) {
	j := newJob(options{}, runs.Credential{}, runs.Records{}, nil)
	first := j.startLater(8, time.Second)
	batch := j.nextBatch
	for i := 9; i < 12; i++ {
		if wait := j.startLater(i, first*5/4); wait > first {
			t.Errorf("worker %d starts after %v, the first one after %v", i, wait, first)
		}
	}
	if wait := j.startLater(12, 4*time.Second); wait != 4*time.Second {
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

func TestFailureScore(t *testing.T) {
	now := time.Now()
	var f failureScore
	if f.count(now) != 0 || f.rest(now) != 0 {
		t.Errorf("a new place has failed %d times and rests for %v", f.count(now), f.rest(now))
	}
	for i := range 4 {
		f.add(now.Add(time.Duration(i) * time.Second))
	}
	now = now.Add(3 * time.Second)
	if got := f.count(now); got != 4 {
		t.Errorf("4 failures count as %d", got)
	}
	if got := now.Sub(f.first); got != 3*time.Second {
		t.Errorf("the first was %v ago, want 3s", got)
	}
	if got := f.rest(now); (got - 3*scoreHalf).Abs() > time.Minute {
		t.Errorf("it rests for %v, want about %v", got, 3*scoreHalf)
	}
	if got := f.value(now.Add(scoreHalf)); math.Abs(got-2) > 0.01 {
		t.Errorf("after %v 4 failures are worth %.2f, want 2", scoreHalf, got)
	}
	later := now.Add(f.rest(now) + time.Second)
	f.add(later)
	if f.count(later) != 1 || !f.first.Equal(later) {
		t.Errorf("after its rest a failure is number %d, since %v", f.count(later), later.Sub(f.first))
	}
}

func TestPause(t *testing.T) {
	for _, tt := range []struct {
		failures int
		chance   float64
		want     time.Duration
	}{
		{1, 0.5, time.Second}, {1, 0, 750 * time.Millisecond}, {1, 1, 1250 * time.Millisecond},
		{2, 0.5, 2 * time.Second}, {5, 0.5, 16 * time.Second},
		{7, 0.5, time.Minute}, {1000, 0.5, time.Minute}, {0, 0.5, time.Second},
	} {
		if got := pause(tt.failures, tt.chance); got != tt.want {
			t.Errorf("pause(%d, %v) = %v, want %v", tt.failures, tt.chance, got, tt.want)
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

package life

import (
	"math"
	"testing"
	"time"
)

func TestFailureScore(t *testing.T) {
	now := time.Now()
	var f Score
	if f.Count(now) != 0 || f.Rest(now) != 0 {
		t.Errorf("a new place has failed %d times and rests for %v", f.Count(now), f.Rest(now))
	}
	for i := range 4 {
		f.Add(now.Add(time.Duration(i) * time.Second))
	}
	now = now.Add(3 * time.Second)
	if got := f.Count(now); got != 4 {
		t.Errorf("4 failures count as %d", got)
	}
	if got := now.Sub(f.Since); got != 3*time.Second {
		t.Errorf("the first was %v ago, want 3s", got)
	}
	if got := f.Rest(now); (got - 3*scoreHalf).Abs() > time.Minute {
		t.Errorf("it rests for %v, want about %v", got, 3*scoreHalf)
	}
	if got := f.value(now.Add(scoreHalf)); math.Abs(got-2) > 0.01 {
		t.Errorf("after %v 4 failures are worth %.2f, want 2", scoreHalf, got)
	}
	later := now.Add(f.Rest(now) + time.Second)
	f.Add(later)
	if f.Count(later) != 1 || !f.Since.Equal(later) {
		t.Errorf("after its rest a failure is number %d, since %v", f.Count(later), later.Sub(f.Since))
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
		if got := Pause(tt.failures, tt.chance); got != tt.want {
			t.Errorf("Pause(%d, %v) = %v, want %v", tt.failures, tt.chance, got, tt.want)
		}
	}
}

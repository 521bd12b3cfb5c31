package shares

import (
	"slices"
	"testing"
	"time"
)

// Peers in reserve are worth it or not, which may change: then nearly all of the time is spent in the better way.
func TestReserve(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name     string
		all, few func(at time.Duration) time.Duration // what a step takes
		least    float64                              // part of the time that is spent in the better way
	}{
		{"fewer are faster", func(time.Duration) time.Duration { return 7 * ms }, func(time.Duration) time.Duration { return 4 * ms }, 0.95},
		{"all are faster", func(time.Duration) time.Duration { return 4 * ms }, func(time.Duration) time.Duration { return 7 * ms }, 0.97},
		{"it is the same", func(time.Duration) time.Duration { return 4 * ms }, func(time.Duration) time.Duration { return 4 * ms }, 0.97},
		{"it changes", func(time.Duration) time.Duration { return 7 * ms }, func(at time.Duration) time.Duration {
			if at > 5*time.Minute {
				return 9 * ms
			}
			return 4 * ms
		}, 0.95},
	} {
		var r Reserve
		without, good, at := false, time.Duration(0), time.Duration(0)
		for at < 10*time.Minute {
			d := 400 * ms
			all, few := tt.all(at), tt.few(at)
			if without {
				d = time.Second
			}
			if without == (few < all-all/pays) {
				good += d
			}
			if at += d; without {
				without = r.WithFew(few)
			} else {
				without = r.WithAll(all, d)
			}
		}
		if part := good.Seconds() / at.Seconds(); part < tt.least {
			t.Errorf("%s: %.2f of the time in the better way, want %.2f", tt.name, part, tt.least)
		}
	}
}

func TestOut(t *testing.T) {
	for _, tt := range []struct {
		hosts      []string
		processors []int
		want       []bool
	}{
		{[]string{"a", "a", "a", "a"}, []int{2, 2, 2, 2}, []bool{false, false, true, true}},
		{[]string{"a", "a", "b", "b"}, []int{2, 2, 1, 1}, []bool{false, false, false, true}},
		{[]string{"a", "b", "a", "b"}, []int{1, 4, 1, 4}, []bool{false, false, true, false}},
		{[]string{"a", "a"}, []int{2, 2}, nil},
		{[]string{"a", "a"}, []int{0, 0}, nil}, // nobody knows
	} {
		if got := Idle(tt.hosts, tt.processors); !slices.Equal(got, tt.want) {
			t.Errorf("%v with %v processors: %v are out, want %v", tt.hosts, tt.processors, got, tt.want)
		}
	}
}

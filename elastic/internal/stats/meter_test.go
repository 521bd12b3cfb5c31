package stats

import (
	"slices"
	"testing"
	"time"
)

// A peer that stops now and then is late, and no slower. One that takes longer for each pass is slow.
func TestLateOrSlow(t *testing.T) {
	steps := func(times int, ms ...int) []int { return slices.Repeat(ms, times) }
	for _, tt := range []struct {
		name       string
		ms         []int // what each step takes, after some of 50
		lost, took int   // ms
	}{
		{"is like always", steps(30, 50), 0, 50},
		{"stops in every third step", steps(10, 50, 50, 350), 3000, 50},
		{"stops for a moment", steps(10, 50, 50, 150), 1000, 50},
		{"stops twice in a row", steps(6, 50, 50, 50, 350, 350), 3600, 50},
		{"stops in every second step", steps(15, 50, 350), 4500, 50},
		{"is held back by a quota", steps(10, 50, 50, 130), 0, 76},
		{"becomes four times as slow", steps(30, 200), 300, 190},
		{"becomes a little slower", steps(30, 70), 0, 70},
	} {
		m := newMeter(nil)
		pass := func(ms int) {
			m.computed = m.spent[Computing]
			m.spent[Computing] += time.Duration(ms) * time.Millisecond
			m.addPasses(1)
		}
		for range passesKept {
			pass(50)
		}
		m.computeTime = computeTime{}
		for _, ms := range tt.ms {
			pass(ms)
		}
		lost, took := int(m.computeTime.lost.Milliseconds()), int(m.computeTime.time.Milliseconds())/len(tt.ms)
		if lost != tt.lost || took != tt.took {
			t.Errorf("a peer that %s has lost %d ms and takes %d for a pass, want %d and %d", tt.name, lost, took, tt.lost, tt.took)
		}
	}
}

package chaos

import (
	"slices"
	"testing"
	"time"
)

// Faults leave the last worker alone that others can dial.
func TestSpare(t *testing.T) {
	var behind scenario
	if _, err := behind.readGates("public,port,symmetric"); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		t          *scenario
		view, want []int
	}{
		{&behind, []int{0, 1, 2, 3}, []int{0, 1, 2, 3}}, // 0 and 3 are public
		{&behind, []int{1, 2, 3, 4}, []int{1, 2, 4}},
		{&behind, []int{1, 2}, []int{1, 2}},
		{new(scenario), []int{0, 1}, []int{0, 1}},
	} {
		if got := tt.t.targets(tt.view); !slices.Equal(got, tt.want) {
			t.Errorf("of %v there may be faults to %v, want %v", tt.view, got, tt.want)
		}
	}
}

// A stall is what no excuse explains.
func TestStall(t *testing.T) {
	now := time.Unix(0, 0)
	s := stall{}
	for i, tt := range []struct {
		step, excused bool
		idle, longest time.Duration
	}{
		{true, false, 0, 0}, // there was no look before
		{true, false, 1, 1},
		{false, false, 2, 2},
		{false, true, 2, 2},
		{false, false, 3, 3},
		{true, false, 1, 3},
	} {
		if tt.step {
			s.step()
		}
		now = now.Add(time.Second)
		s.sample(now, tt.excused)
		if s.idle != tt.idle*time.Second || s.longest != tt.longest*time.Second {
			t.Errorf("second %d: %v, at most %v; want %d s and %d s", i+1, s.idle, s.longest, tt.idle, tt.longest)
		}
	}
}

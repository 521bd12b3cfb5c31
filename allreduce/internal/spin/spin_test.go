package spin

import "testing"

// After a wait that has spun in vain, some waits sleep at once, and then one tries again.
func TestSlowLinkIsCheckedAgain(t *testing.T) {
	var s Spin
	for wait := range 2 * (slowWaits + 1) {
		for s.Again() {
		}
		if spun, want := s.polls > 2, wait%(slowWaits+1) == 0; spun != want {
			t.Fatalf("wait %d has spun: %v, want %v", wait, spun, want)
		}
		s.Slept()
		s.Reset()
	}
}

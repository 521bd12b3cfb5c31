package allreduce

import (
	"testing"
	"time"
)

// Peers that are 8 ms out of step see a way of 10 ms take 2 and 18 in turns, and now and then
// something else takes its time.
func TestTypical(t *testing.T) {
	all := []time.Duration{2, 18, 2, 18, 90, 18, 2, 18, 2}
	if got := typical(all); got != 10 {
		t.Errorf("%v are usually %v, want 10", all, got)
	}
}

package allreduce

import (
	"testing"
	"time"
)

func TestMedianOfPairs(t *testing.T) {
	for _, times := range [][]time.Duration{{20}, {20, 900, 20}, {10, 30, 10, 30, 10, 30, 10}, {30, 10, 900, 10, 30, 10}} {
		if got := medianOfPairs(times); got != 20 {
			t.Errorf("%v: %v, want 20ns", times, got)
		}
	}
}

package report

import (
	"math"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// TestWindow checks after which step a run is stopped, and that its start does not count.
func TestWindow(t *testing.T) {
	for _, tt := range []struct {
		stepSeconds float64
		ends, want  uint64
	}{
		{1. / 128, 1000, 1 + 32 + 128},
		{1. / 8, 1000, 1 + 5 + 20},
		{60, 1000, 1 + 1 + 3},
		{1. / 128, 4, 4},
	} {
		h := history{peers: 1, leastTime: time.Second, byPeer: map[string][]event.Totals{}}
		for step := uint64(1); step <= tt.ends && !h.isComplete(); step++ {
			n := float64(step)
			if err := h.add(event.Totals{Size: 1, Steps: step, Commits: step, Trained: 7 * n, Elapsed: 100 + n*tt.stepSeconds}); err != nil {
				t.Fatal(err)
			}
		}

		m, err := h.measurement()
		if err != nil || h.steps != tt.want || math.Abs(m.Rate()*tt.stepSeconds-7) > 1e-9 || m.Short != (tt.want == tt.ends) {
			t.Errorf("%+v: stopped after step %d with %+v, error %v", tt, h.steps, m, err)
		}
	}
}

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

// The peers take turns in being late. So on average each is idle for long, although little of that is communication.
func TestWaitingIsNotCommunicating(t *testing.T) {
	const stepSeconds, communicating, late = 1.0, 0.1, 0.4
	h := history{peers: 2, leastTime: time.Second, byPeer: map[string][]event.Totals{}}
	computed := map[string]float64{}
	for step := uint64(1); step <= 22; step++ {
		for i, id := range []string{"p0", "p1"} {
			computed[id] += stepSeconds - communicating - late*float64((int(step)+i)%2)
			totals := event.Totals{ID: id, Size: 2, Steps: step, Commits: step, Trained: float64(step), Elapsed: stepSeconds * float64(step), Computing: computed[id]}
			if err := h.add(totals); err != nil {
				t.Fatal(err)
			}
		}
	}

	m, err := h.measurement()
	if err != nil || math.Abs(m.CommunicatingMS-1e3*communicating) > 1e-6 || math.Abs(m.WaitingMS-1e3*late/2) > 1e-6 {
		t.Errorf("got %+v, error %v", m, err)
	}
}

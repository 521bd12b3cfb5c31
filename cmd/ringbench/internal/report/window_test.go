package report

import (
	"math"
	"math/rand/v2"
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

// TestWorkBetweenEpochs checks on generated programs that a step includes its share of the work between epochs, wherever the
// window lies, and whether that work belongs to the last step of an epoch or to the first of the next.
func TestWorkBetweenEpochs(t *testing.T) {
	const longestEpoch = 30 * time.Second
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		steps := 1 + int(math.Pow(1000, random.Float64()))
		stepSeconds := 1e-3 * math.Pow(300, random.Float64())
		between := float64(steps) * stepSeconds * random.Float64()
		slowPlace := []int{0, steps - 1}[random.IntN(2)]

		h := history{peers: 1, leastTime: time.Second, longestEpoch: longestEpoch, byPeer: map[string][]event.Totals{}}
		var before event.Totals
		for step := 0; len(h.byPeer) == 0 || !h.isComplete(); step++ {
			next := before
			next.Size, next.Steps, next.Commits, next.Trained = 1, uint64(step+1), uint64(step+1), float64(8*(step+1))
			next.Course = event.Course{Epoch: step / steps, PerEpoch: float64(8 * steps)}
			next.Elapsed += stepSeconds
			if step%steps == slowPlace {
				next.Elapsed += between
			}
			next.Computing = next.Elapsed

			if next.Follow(before) {
				if err := h.add(next); err != nil {
					t.Fatal(err)
				}
			}
			before = next
		}

		m, err := h.measurement()
		want := stepSeconds + between/float64(steps)
		isShort := float64(steps)*stepSeconds <= longestEpoch.Seconds()
		if !isShort {
			want = stepSeconds
		}
		if err != nil || m.CoversEpoch != isShort || math.Abs(m.StepMS/1e3/want-1) > 1e-6 || m.WaitingMS+m.CommunicatingMS > 1e-6 {
			t.Errorf("seed %d, %d steps of %.4f s and %.4f s at step %d: got %+v, error %v; want a step of %.4f s", seed, steps, stepSeconds, between, slowPlace, m, err, want)
		}
	}
}

package report

import (
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/event"
)

// TestGains has an epoch that takes 800 ms in the plain program, 200 ms on one peer and 100 ms on two, whether or not these
// divide the batch.
func TestGains(t *testing.T) {
	run := func(peers, callBatches int, stepMS float64) Measurement {
		return Measurement{Peers: peers, PerStep: float64(peers), Batch: float64(peers), Unit: event.Batches, StepMS: stepMS, callBatches: callBatches}
	}

	for scaling, two := range map[string]Measurement{Strong: run(2, 20, 10), Weak: run(2, 10, 20)} {
		var s Study
		two.Slowed = "other load"
		s.Add(run(1, 10, 20))
		s.Add(two)
		s.AddPlain(run(1, 10, 80))

		want := Gain{Scaling: scaling, Peers: 2, OfKernels: 4, OfPeers: 2, Total: 8}
		if got := s.Gains(); len(got) != 2 || got[1] != want {
			t.Errorf("got %+v, want the last to be %+v", got, want)
		}

		var text, page strings.Builder
		s.WriteText(&text)
		if err := s.WritePage(&page); err != nil {
			t.Fatal(err)
		}
		for _, output := range []string{text.String(), page.String()} {
			results, notes, _ := strings.Cut(output, "not measured")
			if !strings.Contains(results, "4.00 from the kernels, times 2.00 from the peers") || !strings.Contains(notes, "1 of 2 runs, as with -n 2 (other load)") {
				t.Errorf("%s: want the gains first, and a note on the load:\n%s", scaling, output)
			}
		}
	}
}

package report

import (
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/event"
)

// TestGains has a step that takes 80 ms in the plain program, 20 ms on one peer and 10 ms on two.
func TestGains(t *testing.T) {
	var s Study
	two := wrappedRun(2, 10)
	two.Slowed = "other load"
	s.Add(wrappedRun(1, 20))
	s.Add(two)
	s.AddPlain(wrappedRun(1, 80))

	want := Gain{Scaling: Strong, Peers: 2, OfKernels: 4, OfPeers: 2, Total: 8}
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
			t.Errorf("want the gains first, and a note on the load:\n%s", output)
		}
	}
}

func wrappedRun(peers int, stepMS float64) Measurement {
	return Measurement{Peers: peers, PerStep: 1, Batch: 1, Unit: event.Batches, StepMS: stepMS, ComputingMS: stepMS, isWrapped: true}
}

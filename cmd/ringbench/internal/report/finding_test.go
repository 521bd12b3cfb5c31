package report

import (
	"math"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/internal/cluster"
)

// twoHosts returns a study of one peer with a pass of 100 ms, and of this run of two, whose link carries 10 MB/s.
func twoHosts(two Measurement) *Study {
	s := &Study{Survey: cluster.Survey{
		Hosts: []cluster.Host{{Name: "a", Slots: 1}, {Name: "b", Slots: 1}},
		Links: cluster.Links{{From: "a", To: "b", Bandwidth: 12e6}, {From: "b", To: "a", Bandwidth: 10e6}},
		Codec: "raw", Local: 1,
	}}
	s.Add(Measurement{Peers: 1, PerStep: 8, Batch: 8, StepMS: 100, ComputingMS: 100})

	two.Peers, two.PerStep, two.Batch = 2, 8, 8
	two.StepMS = two.ComputingMS + two.ApplyingMS + two.CommunicatingMS + two.WaitingMS
	s.Add(two)
	return s
}

func TestFinding(t *testing.T) {
	const (
		load = "other load: 95% of the time it waits for a CPU"
		data = "waits 60% of the time, and not for a CPU: for its data, a disk or another program"
		link = "all-reduce for 80 % of a step: their slowest link is from b to a, and carries 80 Mbit/s."
	)
	for name, c := range map[string]struct {
		two  Measurement
		ends string
	}{
		"efficient":           {Measurement{ComputingMS: 50}, "2 peers on 2 hosts are the fastest, 2.00 times as fast as one."},
		"slow passes":         {Measurement{ComputingMS: 80, WaitingMS: 10}, "their batches are too small."},
		"a long update":       {Measurement{ComputingMS: 50, ApplyingMS: 30}, "a larger batch would help."},
		"unequal peers":       {Measurement{ComputingMS: 50, CommunicatingMS: 10, WaitingMS: 40}, "or some are idle in reserve."},
		"a slow link":         {Measurement{ComputingMS: 50, CommunicatingMS: 200, Sent: 2e6}, link},
		"a link and load":     {Measurement{ComputingMS: 50, CommunicatingMS: 200, Sent: 2e6, Slowed: load}, link + " Peers were slowed down in some runs, so this is uncertain."},
		"a link and sleep":    {Measurement{ComputingMS: 50, CommunicatingMS: 200, Sent: 2e6, Slowed: data}, link},
		"load, and few bytes": {Measurement{ComputingMS: 50, CommunicatingMS: 200, Sent: 2e3, Slowed: load}, "(" + load + ")."},
		"a shared disk":       {Measurement{ComputingMS: 90, Slowed: data}, "(" + data + ")."},
	} {
		if got := twoHosts(c.two).sections()[0].Finding; !strings.HasSuffix(got, c.ends) {
			t.Errorf("%s: %q does not end with %q", name, got, c.ends)
		}
	}
}

func TestPrediction(t *testing.T) {
	for name, c := range map[string]struct {
		two  Measurement
		want float64
	}{
		"no overlap":                {Measurement{ComputingMS: 50, CommunicatingMS: 45, Sent: 4e5}, 90},
		"hidden behind 30 ms":       {Measurement{ComputingMS: 50, CommunicatingMS: 175, Sent: 2e6, overlappingMS: 30}, 220},
		"bytes that stay on a host": {Measurement{ComputingMS: 50, CommunicatingMS: 45, Sent: 9e5, sentWithin: 5e5}, 90},
		"far from the truth":        {Measurement{ComputingMS: 50, CommunicatingMS: 90, Sent: 4e5}, 0},
	} {
		s := twoHosts(c.two)
		got := s.All[1].PredictedMS
		if hasNote := s.predictionNotes() != nil; math.Abs(got-c.want) > 0.05*c.want || hasNote != (c.want == 0) {
			t.Errorf("%s: %.1f ms with the notes %q, want %v ms", name, got, s.predictionNotes(), c.want)
		}
	}
}

func TestRemedies(t *testing.T) {
	slowLink := Measurement{ComputingMS: 50, CommunicatingMS: 200, Sent: 2e6}
	written := func(stepsMS ...float64) string {
		s := twoHosts(slowLink)
		s.ChooseRemedies()
		for i, ms := range stepsMS {
			s.AddToRemedy(i, Measurement{PerStep: 8, StepMS: ms})
		}

		var text strings.Builder
		s.WriteRemedies(&text)
		return strings.Join(strings.Fields(text.String()), " ")
	}

	if got, want := written(100, 62.5), "hosts: -local 16 4.00 times as fast, speedup 1.60;"; !strings.Contains(got, want) || !strings.Contains(got, "-codec int8 2.50") {
		t.Errorf("got %q, want %q and then the codec", got, want)
	}
	if got := written(240); !strings.Contains(got, "none has helped") {
		t.Errorf("got %q for a remedy that gains 4 %%", got)
	}
	if got := written(); got != "" {
		t.Errorf("got %q for remedies that were not measured", got)
	}

	slowLink.overlappingMS = -1
	script := twoHosts(slowLink)
	if script.ChooseRemedies(); len(script.Remedies) != 1 || script.Remedies[0].String() != "-codec int8" {
		t.Errorf("a script for torchrun gets the remedies %v, want only the codec", script.Remedies)
	}

	given := twoHosts(slowLink)
	given.Survey.Codec, given.Survey.Local = "half", 4
	computes := twoHosts(Measurement{ComputingMS: 90})
	for _, s := range []*Study{given, computes} {
		if s.ChooseRemedies(); s.Remedies != nil {
			t.Errorf("the remedies %v are chosen for %+v", s.Remedies, s)
		}
	}
}

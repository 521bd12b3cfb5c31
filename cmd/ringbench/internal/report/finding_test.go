package report

import (
	"cmp"
	"errors"
	"io"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/internal/cluster"
	"github.com/ringrun/ringrun/elastic/event"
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
		"unequal peers":       {Measurement{ComputingMS: 50, CommunicatingMS: 10, WaitingMS: 40}, "their hosts or batches are unequal."},
		"too few CPUs":        {Measurement{ComputingMS: 50, WaitingMS: 50, hasReserve: true}, "idle in reserve."},
		"a slow link":         {Measurement{ComputingMS: 50, CommunicatingMS: 200, Sent: 2e6}, link},
		"a link and load":     {Measurement{ComputingMS: 50, CommunicatingMS: 200, Sent: 2e6, Slowed: load}, link},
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
		return textAndPlot(t, s)
	}

	expect(t, written(100, 62.5),
		"scaling: 2 peers on 2 hosts with -local 16 are the fastest, 1.60 times as fast as one, but the model may learn less",
		"the best speedup is 1.00, with one peer.", ">With -local 16<",
		"hosts: -local 16 4.00 times as fast, speedup 1.60; the model",
		"-codec int8 2.50 times as fast, speedup 1.00; no clear gain over one peer without it")
	expect(t, written(125), "No number of peers is faster than one. The best option, -codec int8, gives 2 peers on 2 hosts a speedup of 0.80.", ">With -codec int8<")
	if got := written(); strings.Contains(got, "-codec") {
		t.Errorf("got %q for remedies that were not measured", got)
	}

	failing := twoHosts(slowLink)
	failing.ChooseRemedies()
	failing.Remedies[0].Failure = &RunError{peers: 2, err: errors.New("exit status 1"), lastLines: "a secret"}
	failing.Remedies[1].Failure = &RunError{peers: 2, err: errors.New("exit status 1"), lastLines: "-elastic does not support -local"}
	expect(t, textAndPlot(t, failing), "A run with -codec int8 has failed (ringrun -n 2: exit status 1). The option -local 16 was not measured, because")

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

func TestOwnBatches(t *testing.T) {
	study := func(computingMS, stepMS float64) string {
		s := new(Study)
		s.Add(Measurement{Peers: 1, PerStep: 1, Batch: 1, Unit: event.Batches, StepMS: 100, ComputingMS: 100})
		s.Add(Measurement{Peers: 2, PerStep: 2, Batch: 2, Unit: event.Batches, StepMS: stepMS, ComputingMS: computingMS})
		return textAndPlot(t, s)
	}

	expect(t, study(100, 125), "Weak scaling: 2 peers are the fastest, 1.60 times", "the speedup with 2 peers is only 0.80.", "speedup efficiency")
	expect(t, study(50, 125), "the speedup is unknown", "peers: No number of peers is faster than one.", "instead, the speedup with 2 peers is 1.60.")

	divides := study(50, 62.5)
	expect(t, divides, "the speedup is unknown", "among the peers: 2 peers are the fastest, 1.60 times", "peers steps/s turns", ">Only if the peers divide")
	for _, claim := range []string{"3.20", "grows", "speedup efficiency"} {
		if strings.Contains(divides, claim) {
			t.Errorf("%q is claimed in: %s", claim, divides)
		}
	}
}

// textAndPlot returns the text of a study on one line, and the labels of its plot between > and <.
func textAndPlot(t *testing.T, s *Study) string {
	t.Helper()
	var text strings.Builder
	s.WriteText(&text)

	file := filepath.Join(t.TempDir(), "plot.svg")
	if err := cmp.Or(s.WritePage(io.Discard), s.SavePlot(file)); err != nil {
		t.Fatal(err)
	}
	plot, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	labels := regexp.MustCompile(`>[A-Z][^<]*<`).FindAllString(string(plot), -1)
	return strings.Join(append(strings.Fields(text.String()), labels...), " ")
}

func expect(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing in: %s", part, text)
		}
	}
}

package preflight

import (
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
)

func TestCompareLooks(t *testing.T) {
	look := func(steps uint64, sent float64, computing float64) []runs.Answer {
		var all []runs.Answer
		for _, id := range []string{"a", "b", "c", "d"} {
			all = append(all, runs.Answer{Status: elastic.Status{
				ID: id, Epoch: 2, Steps: steps, Sent: uint64(sent), Codec: "half", Spent: map[elastic.Phase]float64{elastic.Computing: computing},
				Link: &elastic.StatusLink{Latency: 1e-4, Bandwidth: 1e8},
			}})
		}
		return all
	}
	p := &Forecast{Setup: plan.Setup{Width: 4}}
	if err := p.compare(look(10, 0, 1), look(30, 20*3e6, 5), 4*time.Second); err != nil {
		t.Fatal(err)
	}
	if s := p.Setup; s.Peers != 4 || s.Params != 1e6 || s.Compute != 200*time.Millisecond || s.Link.Bandwidth != 1e8 || p.Run.Step != 200*time.Millisecond || p.Run.Predicted < s.Compute {
		t.Errorf("%+v, %+v", s, p.Run)
	}
	if err := p.compare(look(10, 0, 1), look(10, 0, 1), time.Second); err == nil {
		t.Error("no step was made, and there is no error")
	}
}

func TestFactorsOfARunAreCounted(t *testing.T) {
	const peers, factors, summed = 4, 800_000, 40_000
	look := func(steps uint64) (all []runs.Answer) {
		gathered := steps * factors * (peers - 1) / peers
		status := elastic.Status{
			Steps: steps, Gathered: gathered, Sent: gathered + steps*summed*2*(peers-1)/peers, Codec: "raw",
			Spent: map[elastic.Phase]float64{elastic.Computing: float64(steps) / 100}, Link: &elastic.StatusLink{Latency: 1e-5, Bandwidth: 1e8},
		}
		return slices.Repeat([]runs.Answer{{Status: status}}, peers)
	}

	p := &Forecast{Setup: plan.Setup{Width: 4}}
	if err := p.compare(look(10), look(30), time.Second); err != nil {
		t.Fatal(err)
	}
	predicted, err := p.Setup.Predict()
	if err != nil {
		t.Fatal(err)
	}
	if sent := float64(look(1)[0].Sent); p.Setup.Factors != factors || p.Setup.Params != summed/4 || math.Abs(predicted.Wire-sent) > sent/10 {
		t.Errorf("%d bytes of factors and %d parameters, of which a host sends %.0f bytes; want %d, %d and %.0f",
			p.Setup.Factors, p.Setup.Params, predicted.Wire, factors, summed/4, sent)
	}
}

// Peers that were too busy to measure their links report an endless bandwidth, which is not used.
func TestUnmeasuredLink(t *testing.T) {
	look := func(steps uint64) []runs.Answer {
		status := elastic.Status{
			Steps: steps, Sent: steps * 1e6, Codec: "raw", Spent: map[elastic.Phase]float64{elastic.Computing: float64(steps)},
			Link: &elastic.StatusLink{Latency: 8e-3, Bandwidth: 1e15},
		}
		return []runs.Answer{{Status: status}, {Status: status}}
	}

	p := &Forecast{Setup: plan.Setup{Width: 4}}
	if err := p.compare(look(10), look(30), 30*time.Second); err != nil {
		t.Fatal(err)
	}
	if p.Setup.Link != (plan.Link{}) || p.Run.Predicted != 0 || !p.Run.linkUnknown {
		t.Errorf("link %+v, run %+v; want no link and no prediction", p.Setup.Link, p.Run)
	}
}

func TestLinksOfDoctor(t *testing.T) {
	name := filepath.Join(t.TempDir(), "doctor.json")
	for text, want := range map[string]plan.Link{
		`{"pairs":[{"from":"a","to":"b","ways":[{"rtt_ns":200000,"bandwidth":1e8},{"bandwidth":1}]},{"ways":[]},{"ways":[{"rtt_ns":100000,"bandwidth":5e7}]}]}`: {Latency: 120 * time.Microsecond, Bandwidth: 5e7},
		`{"pairs":[]}`: {}, `no JSON`: {},
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := slowestLink(name); got != want || (err == nil) != (want.Bandwidth > 0) {
			t.Errorf("%s: %+v, %v; want %+v", text, got, err, want)
		}
	}
}

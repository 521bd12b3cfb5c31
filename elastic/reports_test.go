package elastic

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// summaryOf reduces the reports of all peers as the peers do.
func summaryOf(all reports) summary {
	sum := make(summary, summaryWords)
	for _, n := range all {
		for i, x := range n.summary() {
			sum[i] = max(sum[i], x)
		}
	}
	return sum
}

// What follows from the summary of reports is what follows from the reports.
func TestSummary(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	one := func(n uint64) uint64 { return rng.Uint64N(n) / (n - 1) } // seldom 1
	seen := map[string]int{}
	for range 20_000 {
		all := make(reports, 1+rng.IntN(4))
		for r := range all {
			all[r] = report{
				Out: rng.IntN(3) == 0, Leaving: rng.IntN(2) == 0, KnowsLater: rng.IntN(4) == 0, Ready: 7 + one(6) - 7*one(6),
				Steps: 5 + one(20), Reduced: one(20), StateStep: one(20), State: one(20),
			}
		}
		move, leave := false, true
		ready := uint64(0)
		for _, n := range all {
			leave = leave && (n.Leaving || n.Out)
			if !n.Out {
				move, ready = true, n.Ready
			}
		}
		for _, n := range all {
			move = move && ready > 0 && (n.Out || n.Ready == ready)
		}
		got := summaryOf(all)
		text := fmt.Sprint(got.allReady(), got.allLeave(), got.knowsLater(), got.differ())
		if want := fmt.Sprint(move, leave, all.knowsLater(), all.differ()); text != want {
			t.Fatalf("%+v: move, leave, goes on, differ are %s, want %s", all, text, want)
		}
		seen[text]++
	}
	if len(seen) < 10 {
		t.Errorf("only %v came up", seen)
	}
}

// Of the steps that peers want to be whole, all know the first.
func TestFirstWholeStep(t *testing.T) {
	for _, tt := range []struct{ a, b, c, want uint64 }{{0, 0, 0, 0}, {0, 7, 0, 7}, {9, 0, 8, 8}, {2, 1 << 40, 3, 2}} {
		largest := uint64(0)
		for _, step := range []uint64{tt.a, tt.b, tt.c} {
			m := new(member)
			if m.switchOn(); step > 0 {
				m.sampler.Flush.Carries, m.sampler.Flush.Asked, m.sampler.Steps = true, true, step-2
			}
			largest = max(largest, m.flush.fillReport(new(generation), nil, nil)[0])
		}
		m := new(member)
		m.switchOn()
		if _, err := m.flush.readReports(t.Context(), nil, []uint64{largest}); err != nil || m.sampler.Flush.Next != tt.want {
			t.Errorf("%+v: step %d (%v)", tt, m.sampler.Flush.Next, err)
		}
	}
}

// Reports follow each step, or each few of those that are short; and where many peers share
// a processor they are further apart.
func TestReportInterval(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		pace, rest time.Duration
		want       int
	}{
		{0, 0, 1}, {100 * ms, 0, 1}, {5 * ms, 0, 1}, {2 * ms, 0, 3}, {ms / 100, 0, maxInterval},
		{5 * ms, 40 * ms, 8}, {50 * ms, 40 * ms, 1}, {10 * ms, time.Hour, 10}, {200 * ms, time.Hour, 1}, {ms, ms, 5},
	} {
		if got := summaryOf(reports{{StepTime: tt.pace}, {StepTime: tt.pace / 2, MinPause: tt.rest}}).interval(); got != tt.want {
			t.Errorf("steps of %v, reports %v apart: after %d steps, want %d", tt.pace, tt.rest, got, tt.want)
		}
	}
}

package elastic

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A peer that computes for long is named by the others, who wait for it; where there are
// many, by one of the first.
func TestStall(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	for _, n := range []int{3, smallView + 2} {
		t.Run(fmt.Sprintf("peers=%d", n), func(t *testing.T) {
			simulate(t, func(t *testing.T) { testStall(t, n) })
		})
	}
}

func testStall(t *testing.T, n int) {
	c := newCluster(t, Samples{Count: 64, Batch: 16, Shard: 4, Epochs: 1})
	named := make(chan [2]string, 100)
	c.heard = func(p *peer, e event.Event) {
		if e.Kind == "stalled" && p.id != "p1-0" {
			named <- [2]string{p.id, e.For}
		}
	}
	free := make(chan struct{})
	c.at = func(p *peer, s Shard) error {
		if p.id == "p1-0" && s.Step == 2 {
			<-free
		}
		return nil
	}
	for range n {
		c.start(n)
	}
	begin := time.Now()
	got, want := map[string]string{}, n-1
	if n > smallView {
		want = 1
	}
	for len(got) < want {
		select {
		case s := <-named:
			got[s[0]] = s[1]
		case <-c.ctx.Done():
			t.Fatalf("after %v: %v", time.Since(begin), got)
		}
	}
	for id, s := range got {
		if !strings.HasPrefix(s, "p1-0 (computing, ") || !strings.Contains(s, "no bucket of 1") {
			t.Errorf("%s waits for %s", id, s)
		}
	}
	p := c.peers[0]
	client := c.client(p)
	defer client.CloseIdleConnections()
	s, err := AskStatus(c.ctx, client, p.g.node().Addr())
	if err != nil || s.InPhase < 0.9 || s.ID != "p0-0" || s.Steps != 2 || s.Phase != Reducing || len(s.Peers) != n || s.Sent == 0 || s.Memory == 0 || s.PSS == 0 && runtime.GOOS == "linux" {
		t.Errorf("status of p0-0: %+v, %v", s, err)
	}
	close(free)
	for _, p := range c.peers {
		<-p.done
		if p.err != nil {
			t.Errorf("%s: %v", p.id, p.err)
		}
	}
}

// A wait is judged by the run's own steps.
func TestStallFollowsTheSteps(t *testing.T) {
	worked := func(d time.Duration) map[stats.Phase]time.Duration {
		return map[stats.Phase]time.Duration{stats.Computing: d, stats.Waiting: time.Hour}
	}
	for name, tt := range map[string]struct {
		reading stats.Reading
		want    time.Duration
	}{
		"short steps":       {stats.Reading{StepTime: 0.01, Spent: worked(time.Hour)}, time.Second},
		"long steps":        {stats.Reading{StepTime: 4}, 6 * time.Second},
		"a long first step": {stats.Reading{Spent: worked(8 * time.Second)}, 12 * time.Second},
		"a slow start":      {stats.Reading{Spent: worked(time.Hour)}, 30 * time.Second},
	} {
		if got := shortestStall(tt.reading); got != tt.want {
			t.Errorf("%s: a stall lasts %v, want %v", name, got, tt.want)
		}
	}
}

// The log has the first of several steps that wait for the same peers.
func TestStallGoesOn(t *testing.T) {
	a, b := []blocker{{id: "a"}}, []blocker{{id: "a"}, {id: "b"}}
	var s stallSeries
	for _, tt := range []struct {
		step uint64
		all  []blocker
		want bool
	}{{0, a, false}, {1, a, true}, {2, a, true}, {3, b, false}, {4, b, true}, {4, a, false}, {7, a, false}, {8, []blocker{{id: "a", silent: true}}, false}} {
		if got := s.repeats(tt.step, tt.all); got != tt.want {
			t.Errorf("step %d waits for %v: goes on %v, want %v", tt.step, tt.all, got, tt.want)
		}
	}
}

// A peer that does not answer may be dead: the others go on within a second or two, and nobody need know
// that they have waited.
func TestStallLasts(t *testing.T) {
	for _, tt := range []struct {
		waited time.Duration
		want   int
	}{{stallTime, 1}, {silentTime, 2}} {
		if got := dropBriefSilence([]blocker{{id: "a"}, {id: "b", silent: true}}, tt.waited); len(got) != tt.want {
			t.Errorf("after %v it waits for %v, want %d of them", tt.waited, got, tt.want)
		}
	}
}

// A peer that has just begun to compute is named only if it still computes at the next look, as it does in many short
// passes.
func TestStallNeedsLastingWork(t *testing.T) {
	brief := []blocker{{id: "a", brief: true}}
	for name, tt := range map[string]struct {
		all, before []blocker
		want        int
	}{
		"it has computed for long": {[]blocker{{id: "a"}}, nil, 1},
		"it has just begun":        {brief, nil, 0},
		"it computed before":       {brief, brief, 1},
		"it did not answer before": {brief, []blocker{{id: "a", silent: true}}, 0},
	} {
		if got := dropNewlyBusy(tt.all, tt.before); len(got) != tt.want {
			t.Errorf("%s: the step waits for %v, want %d peers", name, got, tt.want)
		}
	}
}

// While the ring works, a peer that cannot be asked is named only if its heartbeats show it working.
func TestStallOnASlowLine(t *testing.T) {
	all := []blocker{{id: "a", silent: true}, {id: "b", silent: true, heardBusy: true}, {id: "c"}}
	if got := dropUnreached(all); len(got) != 2 || got[0].id != "b" {
		t.Errorf("the step waits for %v, want b and c", got)
	}
}

package elastic

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// A peer that computes for long is named by the others, who wait for it; where there are
// many, by one of the first.
func TestStall(t *testing.T) {
	t.Parallel()
	for _, n := range []int{3, smallView + 2} {
		t.Run(fmt.Sprintf("peers=%d", n), func(t *testing.T) { testStall(t, n) })
	}
}

func testStall(t *testing.T, n int) {
	c := newCluster(t, Samples{Count: 64, Batch: 16, Shard: 4, Epochs: 1})
	named := make(chan [2]string, 100)
	c.heard = func(p *peer, e event.Event) {
		if e.Kind == "stalled" && p.id != "p1-0" && !strings.Contains(e.For, "does not answer") { // in time, on a busy machine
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
	client, err := membership.ControlClient(c.secret, "test")
	if err != nil {
		t.Fatal(err)
	}
	defer client.CloseIdleConnections()
	s, err := AskStatus(c.ctx, client, p.g.node().Addr())
	for err == nil && s.InPhase < 0.9 { // it may wait for less long than who has said so
		s, err = AskStatus(c.ctx, client, p.g.node().Addr())
	}
	if err != nil || s.ID != "p0-0" || s.Steps != 2 || s.Phase != Reducing || len(s.Peers) != n || s.Sent == 0 || s.Memory == 0 {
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

// A run that is slower than its fastest peer alone says why, and names only what helps there.
func TestBehind(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name       string
		b          slowdown
		want, wont string
	}{
		{"slow lines", slowdown{step: 1400 * ms, alone: 20 * ms, last: 5 * ms, bytes: 500e3, latency: 40 * ms, bandwidth: 2.5e6, raw: true, local: true}, "70.0 times slower.*1.4s.*500 kB.*20 Mbit/s and 40ms.*-local auto.*-codec auto", "batch"},
		{"a program without local steps", slowdown{step: 1400 * ms, alone: 20 * ms, bytes: 500e3, bandwidth: 2.5e6, raw: true}, "-codec auto", "-local"},
		{"long lines, few bytes", slowdown{step: 400 * ms, alone: 20 * ms, bytes: 1e3, bandwidth: 2.5e6, raw: true, local: true}, "-local auto", "-codec"},
		{"nothing is left to choose", slowdown{step: 400 * ms, alone: 20 * ms, bytes: 1e3, bandwidth: 2.5e6}, "a larger batch", "-local|-codec"},
		{"one host", slowdown{step: 40 * ms, alone: 20 * ms, local: true, raw: true}, "Fewer peers help", "-local|-codec"},
		{"a slow peer with an even share", slowdown{step: 100 * ms, alone: 20 * ms, last: 90 * ms, slowest: "p3", even: true}, "wait for p3 .*-shares auto", "-local|-codec"},
	} {
		if got := tt.b.String(); !regexp.MustCompile(tt.want).MatchString(got) || regexp.MustCompile(tt.wont).MatchString(got) {
			t.Errorf("%s: %q, want %q without %q", tt.name, got, tt.want, tt.wont)
		}
	}
}

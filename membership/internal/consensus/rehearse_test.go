package consensus

import (
	"bytes"
	"context"
	"flag"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

var rehearsed = flag.Int("peers", 1000, "how many peers the rehearsal has")

// TestRehearsal lets many peers start, die and join. What each has to say may not
// grow with their number; times are those of the played clock.
func TestRehearsal(t *testing.T) {
	seeds.Each(t, 1, rehearse)
}

func rehearse(t *testing.T, seed uint64) {
	n := *rehearsed
	g, start, err := Rehearse(t.Context(), Rehearsal{Peers: n, Latency: time.Millisecond, Meta: bytes.Repeat([]byte("meta"), 80), Seed: seed})
	check := func(what string, c Cost, err error, most time.Duration) {
		t.Helper()
		t.Logf("%-10s %+v", what, c)
		if err != nil || c.Messages > 40 || c.Took > most || c.Views > 2 {
			t.Fatalf("%s: %+v, %v; want at most 40 messages of each peer, two views and %v", what, c, err, most)
		}
	}
	check("start", start, err, 10*time.Second)
	some := max(n/8, 1)
	for _, tt := range []struct {
		what  string
		do    func(context.Context, int) (Cost, error)
		peers int
	}{
		{"death", g.Kill, 1}, {"deaths", g.Kill, some}, {"join", g.Join, 1}, {"joins", g.Join, some},
	} {
		c, err := tt.do(t.Context(), tt.peers)
		check(tt.what, c, err, time.Second)
	}
	if want := n; len(g.living()) != want || len(g.Peers()) != want {
		t.Errorf("%d peers in the end, %d in their view, want %d", len(g.living()), len(g.Peers()), want)
	}
}

// TestRehearsalClock checks that the clock of a busy peer keeps the simulated time, so that its timeouts
// are as long as those of a real peer.
func TestRehearsalClock(t *testing.T) {
	g, _, err := Rehearse(t.Context(), Rehearsal{Peers: 5, Latency: 200 * time.Millisecond, Seed: 1})
	if err != nil {
		t.Fatal(err)
	}
	first := g.peers[0].a
	began, firstTick := g.now, first.now

	if _, err := g.kill(t.Context(), g.peers[4:]); err != nil {
		t.Fatal(err)
	}

	got, want := time.Duration(first.now-firstTick)*TickTime, g.now-began
	if (got - want).Abs() > CalmTime+TickTime {
		t.Errorf("the peer's clock has advanced by %v in %v", got, want)
	}
}

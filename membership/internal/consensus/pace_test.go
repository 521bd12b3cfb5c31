package consensus

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// rehearseHomes starts a group on links of the given latency and Mbit/s.
func rehearseHomes(t *testing.T, seed uint64, peers int, latency time.Duration, mbits float64) *Rehearsed {
	t.Helper()
	r := Rehearsal{Peers: peers, Latency: latency, Rate: mbits * 1e6 / 8, Meta: bytes.Repeat([]byte("meta"), 80), Seed: seed}
	g, cost, err := Rehearse(t.Context(), r)
	if err != nil {
		t.Fatalf("start: %v", err)
	}
	t.Logf("start: %v", cost.Took.Round(time.Millisecond))
	return g
}

// atRanks returns the peers of the newest view that have the given ranks.
func (g *Rehearsed) atRanks(ranks []int) (out []*simPeer) {
	view := g.living()[0].a.view
	for _, rank := range ranks {
		out = append(out, g.at[view.Peers[rank].Addr])
	}
	return out
}

// spaced returns n ranks at equal distances.
func spaced(first, distance, n int) (ranks []int) {
	for i := range n {
		ranks = append(ranks, first+i*distance)
	}
	return ranks
}

// TestDeathAmongHomes kills a peer right after the start of a large group on home links. The start must
// have left the links free, and no member may have to answer a large share of the others.
func TestDeathAmongHomes(t *testing.T) {
	sizes := []int{2500}
	if ringtest.InTier(ringtest.Full) {
		sizes = append(sizes, 10000)
	}
	for _, peers := range sizes {
		t.Run(fmt.Sprint(peers), func(t *testing.T) {
			seeds.Each(t, 1, func(t *testing.T, seed uint64) {
				g := rehearseHomes(t, seed, peers, 30*time.Millisecond, 20)
				cost, err := g.Kill(t.Context(), 1)
				t.Logf("death: %+v", cost)
				if err != nil || cost.Took > 3*time.Second || cost.Most > 200 {
					t.Errorf("%+v, %v; want a view within 3 s, and at most 200 messages from any peer", cost, err)
				}
			})
		})
	}
}

// TestSlowLinks kills members with different roles, on links where a phase takes longer than the fixed
// timeouts. One view must follow, with all survivors, in a time that is proportional to the latency.
//
// Promise: survivors continue.
func TestSlowLinks(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	type group struct {
		peers   int
		latency time.Duration
		mbits   float64
	}
	groups := []group{{64, 150 * time.Millisecond, 20}, {200, 300 * time.Millisecond, 2}}
	if ringtest.InTier(ringtest.Full) {
		groups = append(groups,
			group{300, 500 * time.Millisecond, 20}, group{2500, 30 * time.Millisecond, 20},
			group{2500, 30 * time.Millisecond, 2}, group{2500, 150 * time.Millisecond, 20})
	}
	for _, tt := range groups {
		t.Run(fmt.Sprintf("peers=%d,latency=%v,mbits=%v", tt.peers, tt.latency, tt.mbits), func(t *testing.T) {
			seeds.Each(t, 1, func(t *testing.T, seed uint64) {
				g := rehearseHomes(t, seed, tt.peers, tt.latency, tt.mbits)
				loseMembers(t, g, 5*time.Second+70*tt.latency)
			})
		})
	}
}

// loseMembers takes a group through deaths with and without proof, and a join.
func loseMembers(t *testing.T, g *Rehearsed, most time.Duration) {
	check := func(what string, cost Cost, err error) {
		t.Helper()
		t.Logf("%s: %v", what, cost.Took.Round(time.Millisecond))
		if err != nil || cost.Views != 1 || cost.Took > most {
			t.Fatalf("%s: %+v, %v; want one view within %v", what, cost, err, most)
		}
	}

	peers := len(g.Peers())
	for _, silent := range []bool{false, true} {
		for _, victims := range []struct {
			what  string
			ranks []int
		}{
			{"the proposer", []int{0}},
			{"a child of the proposer", []int{1}},
			{"five that are far apart", spaced(3, peers/8, 5)},
			{"ten neighbours", spaced(peers/4, 1, 10)},
		} {
			dead := g.atRanks(victims.ranks)
			for _, p := range dead {
				p.silent = silent
			}
			cost, err := g.kill(t.Context(), dead)
			check(fmt.Sprintf("%s, silent %t", victims.what, silent), cost, err)
		}
	}

	cost, err := g.Join(t.Context(), 1)
	check("a join", cost, err)
}

// TestDeputyTakesOver lets a proposer fail while it waits for a stopped member. The next in line must
// not wait as long as the members that get "busy" only rarely.
//
// Promise: survivors continue.
func TestDeputyTakesOver(t *testing.T) {
	for _, tt := range []struct {
		name  string
		fail  func(*world, *process)
		ticks int
	}{
		{"killed", (*world).kill, 2 * grace},
		{"stopped", (*world).stop, 7 * grace},
	} {
		w := newWorld(nil)
		w.saw = func(string, ...any) {}
		w.fail = t.Fatalf
		var names []string
		for _, p := range crowdedView(40).Peers {
			names = append(names, p.ID)
		}
		w.group(names...)
		w.stop(w.peers["p39"])

		proposer := w.peers["p0"]
		proposer.a.Renew(1)
		for range grace - 2 {
			w.step()
		}
		tt.fail(w, proposer)

		began := w.now
		for w.peers["p1"].seen.Epoch == 1 && w.now-began <= tt.ticks {
			w.step()
		}
		if got := len(w.peers["p1"].seen.Peers); got != 38 {
			t.Errorf("%s: a view of %d peers after %d ticks, want 38", tt.name, got, w.now-began)
		}
	}
}

// TestBusyKeepsMembersQuiet checks that a member passes "busy" on, and neither proposes nor repeats its
// request for a new view while these messages arrive. It proposes after they have stopped.
func TestBusyKeepsMembersQuiet(t *testing.T) {
	v := crowdedView(60)
	a := New(Config{Self: v.Peers[50]})
	a.adopt(v, Ballot{})
	a.Renew(v.Epoch)
	a.Ready()
	sentDuring := func(ticks int) map[kind]int {
		sent := map[kind]int{}
		for range ticks {
			a.Tick()
			out, _, _ := a.Ready()
			for _, m := range out {
				sent[m.Kind]++
			}
		}
		return sent
	}

	busy := Message{Kind: kindBusy, Group: v.Group, From: "p0", Epoch: v.Epoch + 1, Ballot: Ballot{1, 0}, Subtree: []span{{51, 53}}}
	for round := range 10 {
		a.Step(busy)
		if sent := sentDuring(busyInterval); len(sent) != 1 || sent[kindBusy] != 2 {
			t.Fatalf("round %d: it sends %v, want only busy to its two children", round, sent)
		}
	}

	if sent := sentDuring(5 * busyInterval); sent[kindPrepare] == 0 {
		t.Errorf("without busy it sends %v, want a prepare", sent)
	}
}

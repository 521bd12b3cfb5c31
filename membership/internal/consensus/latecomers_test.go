package consensus

import (
	"fmt"
	"testing"
)

// crowdedView returns a view of many peers, named p0, p1 and so on.
func crowdedView(peers int) View {
	v := View{Epoch: 2, Group: "p0"}
	for i := range peers {
		v.Peers = append(v.Peers, peerOf(fmt.Sprint("p", i)))
	}
	return v
}

// TestLatecomers lets newcomers of a view of 1,000 keep asking its first member, and counts the
// copies of the view that they cost it.
func TestLatecomers(t *testing.T) {
	const (
		members = 1000
		pause   = members/membersPerTick + 1
	)
	for _, tt := range []struct {
		name   string
		asking int // the last members
		pauses int
		copies int
	}{
		{"one has missed the view", 1, 1, 1},
		{"a subtree may still be receiving it", members / 8, 1, 0},
		{"a subtree has missed it", members / 8, 2, 1},
		{"it is still near the root", members - 9, slowPauses - 1, 0},
		{"all have missed it", members - 1, slowPauses, 1},
	} {
		v := crowdedView(members)
		a := New(Config{Self: v.Peers[0]})
		a.adopt(v, Ballot{})

		for range tt.pauses * pause {
			if a.now%askAgain == 0 {
				for _, p := range v.Peers[members-tt.asking:] {
					a.Step(Message{Kind: KindJoin, From: p.ID, Addr: p.Addr, Newcomers: []Peer{p}})
				}
			}
			a.Tick()
		}

		out, _, _ := a.Ready()
		if len(out) != tt.copies {
			t.Errorf("%s: %d messages, want %d", tt.name, len(out), tt.copies)
			continue
		}
		for _, m := range out {
			reached := 1
			each(m.Subtree, v.Peers, func(int, Peer) { reached++ })
			if a.Pack(m).View == nil || reached != tt.asking {
				t.Errorf("%s: a %s for %d peers, want the whole view for %d", tt.name, m.Kind, reached, tt.asking)
			}
		}
	}
}

// TestLatecomersPassTheViewOn lets 30 newcomers miss the view that has admitted them. They all get it.
func TestLatecomersPassTheViewOn(t *testing.T) {
	w := newWorld(nil)
	w.saw = func(string, ...any) {}
	w.fail = t.Fatalf
	v := crowdedView(31)
	founder := w.add(v.Peers[0], false, 0)
	founder.a.adopt(v, Ballot{})
	for _, p := range v.Peers[1:] {
		w.join(p.ID)
	}

	for range askAgain {
		w.step()
	}

	for _, p := range w.all {
		if p.seen.Epoch != v.Epoch {
			t.Errorf("%s has view %d, want %d", p.name, p.seen.Epoch, v.Epoch)
		}
	}
}

// TestLatecomersOfACrowd checks that latecomers that were told to ask rarely are all counted, and so cost one copy.
func TestLatecomersOfACrowd(t *testing.T) {
	const (
		members  = 1000
		asking   = members / 8
		interval = askAgain * mostSlowdown
	)
	v := crowdedView(members)
	a := New(Config{Self: v.Peers[0]})
	a.joins.add(v.Peers[1], members)
	a.adopt(v, Ballot{})

	for range 2 * interval {
		for i, p := range v.Peers[members-asking:] {
			if a.now%interval == i*interval/asking {
				a.Step(Message{Kind: KindJoin, From: p.ID, Addr: p.Addr, Newcomers: []Peer{p}})
			}
		}
		a.Tick()
	}

	if out, _, _ := a.Ready(); len(out) != 1 {
		t.Errorf("%d copies of the view, want 1", len(out))
	}
}

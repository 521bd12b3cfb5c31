package consensus

import (
	"fmt"
	"testing"
)

// TestSlowMessages checks that a small view gets a successor although each message takes seconds, as on an
// overloaded host or behind a full queue. Its members must not preempt each other's proposals forever.
func TestSlowMessages(t *testing.T) {
	for _, tt := range []struct{ members, silent int }{{2, 0}, {3, 0}, {4, 0}, {3, 1}, {4, 1}, {9, 2}} {
		for _, delay := range []int{1, 8, 12, 20, 80} {
			t.Run(fmt.Sprintf("members=%d/silent=%d/delay=%d", tt.members, tt.silent, delay), func(t *testing.T) {
				limit := 500 + 20*delay
				v, ticks := renewSlowly(tt.members, tt.silent, delay, limit)
				if want := tt.members - tt.silent; v.Epoch != 3 || len(v.Peers) != want {
					t.Fatalf("view %d with %d peers after %d ticks, want view 3 with %d", v.Epoch, len(v.Peers), ticks, want)
				}
				t.Logf("decided after %d ticks", ticks)
			})
		}
	}
}

// renewSlowly lets the members of view 2 replace it, while each message takes delay ticks and the last members are
// silent. It returns the first view that is decided, or view 2 after limit ticks.
func renewSlowly(members, silent, delay, limit int) (v View, ticks int) {
	v = View{Epoch: 2, Group: "p0"}
	for i := range members {
		id := fmt.Sprint("p", i)
		v.Peers = append(v.Peers, Peer{ID: id, Addr: id})
	}
	running := v.Peers[:members-silent]
	byAddr := map[string]*Agreement{}
	for _, p := range running {
		a := New(Config{Self: p})
		a.adopt(v, Ballot{})
		a.Renew(v.Epoch)
		byAddr[p.Addr] = a
	}

	arrivals := map[int][]Message{} // by tick
	for now := range limit {
		for _, m := range arrivals[now] {
			if a := byAddr[m.Dest]; a != nil {
				a.Step(m)
			}
		}
		delete(arrivals, now)

		for _, p := range running {
			a := byAddr[p.Addr]
			a.Tick()
			out, newest, _ := a.Ready()
			if newest.Epoch > v.Epoch {
				return newest, now
			}
			arrivals[now+delay] = append(arrivals[now+delay], out...)
		}
	}
	return v, limit
}

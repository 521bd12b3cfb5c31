package consensus

import (
	"slices"
	"testing"
)

// reportByLauncher reports all deaths to a peer. Unlike a probe, a launcher reaches across cuts and behind NATs.
func (w *world) reportByLauncher(to *process) {
	if !slices.Contains(w.awake(), to) {
		return
	}
	dead := slices.DeleteFunc(slices.Clone(w.names), func(name string) bool { return !w.peers[name].dead })
	to.a.MarkReportedDead(dead)
	w.flush(to)
}

// Promise: one group.
func TestReportedDeathsStartNoLastStand(t *testing.T) {
	v := View{Epoch: 2, Group: "g", Peers: peers("a b c")}
	c := New(Config{Self: v.Peers[2]})
	c.adopt(v, Ballot{})

	for tick := range 400 {
		if tick == 100 {
			c.Renew(v.Epoch)
		}
		c.MarkReportedDead([]string{"a", "b"})
		c.Tick()
		c.Ready()
	}
	if s := c.Status(); s.View.Epoch != v.Epoch || !s.Paused {
		t.Errorf("the status is %+v, want a pause in view %d", s, v.Epoch)
	}
}

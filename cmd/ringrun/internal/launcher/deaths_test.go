package launcher

import (
	"slices"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// Promise: one group.
func TestOnlyProvenDeathsAreReported(t *testing.T) {
	lost := func() *worker { return &worker{Worker: life.Worker{State: life.Killed, Joined: true}} }
	paused := &worker{Worker: life.Worker{State: life.Running, Joined: true, PausedAt: time.Now(), Addr: "a:1"}}
	p := &pool{workers: []*worker{paused, lost(), lost(), lost()}}
	p.views = viewLog{
		index:  map[string]int{"paused": 0, "exited": 1, "rebooted": 2, "rebooted, rejoined": 2, "replaced": 3, "cut off": 3},
		former: map[string]*worker{"replaced": lost()},
		peers:  []string{"paused", "exited", "rebooted, rejoined", "cut off", "of another launcher"},
	}

	p.noteDeath(agent.Event{Kind: agent.EvBegan})
	p.noteDeath(agent.Event{Kind: agent.EvExited, Worker: 1, End: &blackbox.End{ID: "exited"}})
	p.noteDeath(agent.Event{Kind: agent.EvDied, Worker: 2, ID: "rebooted"})
	p.noteDeath(agent.Event{Kind: agent.EvDied, Worker: 3, ID: "replaced"})

	if got, want := p.deadMembers(), []string{"exited", "rebooted, rejoined"}; !slices.Equal(got, want) {
		t.Errorf("reports %q, want %q", got, want)
	}
	if got := p.pausedAddrs(); !slices.Equal(got, []string{"a:1"}) {
		t.Errorf("reports to %q, want the paused worker", got)
	}

	paused.State = life.Killed
	p.addrs = []string{"a:1", "b:1"}
	if got := p.pausedAddrs(); !slices.Equal(got, []string{"b:1"}) {
		t.Errorf("without a worker it reports to %q, want the peer of the other launcher", got)
	}
}

package elastic

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// Two train. Somebody comes with another batch, and somebody with another codec: both fail with
// what differs, and the two go on in the view that they have.
func TestWrongNewcomerIsNotNoticed(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.config = func(i int, cfg *Config) {
			if i == 3 {
				cfg.Codec = "int8"
			}
		}
		c.state = func(p *peer) State {
			if p.id == "p2-0" { // it waits so long before its check that it looks for a stall
				p.g.setPhase(Waiting)
				time.Sleep(3 * stallTime)
			}
			return &p.model
		}
		var views atomic.Int32
		c.heard = func(p *peer, e event.Event) {
			if e.Kind == event.View && e.Epoch > 2 {
				views.Add(1)
			}
		}
		var once sync.Once
		c.at = func(p *peer, shard Shard) error {
			if p.id == "p0-0" && shard.Step == 5 {
				once.Do(func() {
					c.samples.Batch = 64
					<-c.start(1).done
					c.samples = someSamples
					<-c.start(1).done
				})
			}
			return nil
		}
		first := c.start(2)
		c.start(2)
		<-first.done
		for i, want := range map[int][]string{2: {"Batch:32", "p2-0 has Batch:64"}, 3: {"the run has -codec raw", "(p3-0) has -codec int8"}} {
			for _, text := range want {
				if err := c.peers[i].err; err == nil || !strings.Contains(err.Error(), text) {
					t.Errorf("%s: %v, want %q in it", c.peers[i].id, err, text)
				}
			}
		}
		if n := views.Load(); n > 0 {
			t.Errorf("%d views with newcomers that do not fit", n)
		}
		c.check(c.peers[2], c.peers[3])
	})
}

// A newcomer gets ready inside Run. The other one makes steps meanwhile, in the view that it
// has, and lets it in when it begins with Shards.
func TestNobodyWaitsForALoadingNewcomer(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		ready := make(chan struct{})
		var late *peer
		c.state = func(p *peer) State {
			if p.id == "p1-0" {
				<-ready // it reads its data
			}
			return &p.model
		}
		came := make(chan uint64, 8)
		c.heard = func(p *peer, e event.Event) {
			if p.id == "p0-0" && e.Kind == event.View && len(e.Peers) == 2 {
				came <- e.Epoch
			}
		}
		c.at = func(p *peer, shard Shard) error {
			switch {
			case p.id != "p0-0" || !shard.Last:
			case shard.Step == 3:
				late = c.start(1)
				<-late.began
			case shard.Step == 20: // 17 steps without it
				if len(came) > 0 {
					t.Error("it was let in before it was ready")
				}
				close(ready)
				select {
				case e := <-came:
					p.awaitChange(c.ctx, e)
				case <-c.ctx.Done():
				}
			}
			return nil
		}
		c.start(1)
		c.check()
		if late.steps == 0 {
			t.Error("it has not trained")
		}
	})
}

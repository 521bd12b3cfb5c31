package elastic

import (
	"bytes"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// Who gets more samples by Config.Shares computes more of each step, also of its own in rounds of
// local steps. The audit says what was dealt, and DealtShares deals so again.
//
// Promise: balanced shares.
func TestShares(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for _, local := range []int{0, 10} {
			s := Samples{Count: 1400, Batch: 70, Shard: 7, Rows: 70, Epochs: 2, Seed: 1, Local: local}
			deal := func(shares string) (AuditReport, string, [3]int) {
				c := newCluster(t, s)
				c.config = func(_ int, cfg *Config) { cfg.Shares = shares }
				var l auditLog
				c.audit, c.heard = "shares", func(_ *peer, e event.Event) { l.hear(e) }
				var mu sync.Mutex
				var own [3]int // steps
				c.at = func(p *peer, s Shard) error {
					mu.Lock()
					defer mu.Unlock()
					if p.g.OwnStep() || local == 0 && len(s.Samples) > 0 {
						own[p.index()]++
					}
					return nil
				}
				for range 3 {
					c.start(3)
				}
				c.check()
				again, err := DealtShares(bytes.NewReader(l.text.Bytes()))
				if err != nil {
					t.Fatal(err)
				}
				return l.check(t), again, own
			}
			report, again, own := deal("3,3,1")
			if report.Walks != 2 || again != "0:3,3,1" {
				t.Errorf("%d local steps: dealt by %q, %+v", local, again, report)
			}
			if want := [3]int{52, 52, 20}; local > 0 && own != want { // in 4 rounds; 10 would be even
				t.Errorf("local steps of each: %v, want %v", own, want)
			}
			if _, _, repeated := deal(again); repeated != own {
				t.Errorf("%v steps of each, and %v when that was repeated", own, repeated)
			}
		}
	})
}

// Peers that were told otherwise deal as the one does from which they have their state: also one
// that comes later.
//
// Promise: balanced shares.
func TestSharesAreTheGroups(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, Samples{Count: 300, Batch: 10, Epochs: 2})
		c.config = func(i int, cfg *Config) { cfg.Shares = []string{"3,1,1", "auto", "even", "1,2,3,4"}[i] }
		var l auditLog
		var once, seen sync.Once
		var view atomic.Uint64 // the first that the newcomer is in
		came, worked := make(chan struct{}), atomic.Bool{}
		c.audit = "shares"
		c.heard = func(_ *peer, e event.Event) {
			l.hear(e)
			if e.Kind == "view" && slices.Contains(e.Peers, "p3-0") {
				seen.Do(func() {
					view.Store(e.Epoch)
					close(came)
				})
			}
		}
		c.at = func(p *peer, s Shard) error {
			switch {
			case p.index() == 3:
				worked.Store(worked.Load() || len(s.Samples) > 0)
			case s.Step == 20: // all wait until they can change to it
				once.Do(func() { c.start(0) })
				select {
				case <-came:
					p.awaitChange(c.ctx, view.Load())
				case <-c.ctx.Done():
				}
			}
			return nil
		}
		for range 3 {
			c.start(3)
		}
		c.wait()
		c.check()
		if a := l.check(t); a.Walks != 2 || !worked.Load() {
			t.Errorf("the audit says %+v, want 2 walks; the newcomer has worked: %t", a, worked.Load())
		}
	})
}

// A change of shares is heard by each peer alone, and the ring may break when some have heard it and
// others not: before a step was dealt by them they are in nobody's state.
//
// Promise: balanced shares.
func TestSharesHeardByOne(t *testing.T) {
	state := func(l *sampler.Sampler) string {
		var b bytes.Buffer
		if err := (&replica{sampler: l}).save(&b); err != nil {
			t.Fatal(err)
		}
		return b.String()
	}
	heard, other := new(sampler.Sampler), new(sampler.Sampler)
	for _, l := range []*sampler.Sampler{heard, other} {
		if err := l.Begin(sampler.Samples{Count: 1000, Batch: 100, Shard: 1}); err != nil {
			t.Fatal(err)
		}
		l.Take(0, 2)
		l.Commit()
	}
	for range 5 {
		heard.Parts.Observe(heard.State, []int64{1000, 3000}, 200*time.Microsecond)
	}
	if heard.Parts.Uneven() == nil {
		t.Fatal("a peer that takes three times as long gets as much as the other")
	}
	if state(heard) != state(other) {
		t.Errorf("the one that has heard it saves another state:\n%s\n%s", state(heard), state(other))
	}
	heard.Take(0, 2)
	if heard.Commit(); heard.State.Shares == nil {
		t.Error("shares are not in the state when a step was dealt by them")
	}
}

// Without a Shard each peer has its part of the batch.
func TestNobodyIsIdle(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, Samples{Count: 100, Batch: 10, Epochs: 1})
		var mu sync.Mutex
		took := map[int]bool{}
		c.at = func(_ *peer, s Shard) error {
			mu.Lock()
			defer mu.Unlock()
			took[len(s.Samples)] = true
			return nil
		}
		for range 3 {
			c.start(3)
		}
		c.check()
		if !took[3] || !took[4] || len(took) != 2 {
			t.Errorf("passes of %v samples, want 3 and 4", took)
		}
	})
}

func TestDealtSharesOfSeveralTrainings(t *testing.T) {
	audit := `{"kind":"step","run":"a","epoch":1,"step":1,"took":[{"peer":"a"}]}
{"kind":"step","run":"b","training":2,"epoch":1,"step":2,"took":[{"peer":"b"}]}
`
	if got, err := DealtShares(strings.NewReader(audit)); got != "0:1" {
		t.Errorf("%q, %v; want 0:1", got, err)
	}

	audit += `{"kind":"step","run":"c","training":3,"epoch":2,"step":1,"took":[{"peer":"c"},{"peer":"d"}]}`
	if got, err := DealtShares(strings.NewReader(audit)); err == nil || !strings.Contains(err.Error(), "training 3") {
		t.Errorf("%q, %v; want an error that names training 3", got, err)
	}
}

func TestDealtSharesOfChangingPeers(t *testing.T) {
	audit := `{"kind":"step","run":"a","epoch":2,"step":1,"took":[{"peer":"a"},{"peer":"b"}]}
{"kind":"step","run":"a","epoch":3,"step":2,"took":[{"peer":"a"}]}`
	if got, err := DealtShares(strings.NewReader(audit)); err == nil || !strings.Contains(err.Error(), "step 2") {
		t.Errorf("%q, %v; want an error that names step 2", got, err)
	}
	// b is left out of step 2, and what it had in hand is in step 3.
	audit = `{"kind":"view","run":"a","epoch":2,"step":0,"samples":{"Count":40,"Batch":8,"Shard":2},"peers":["a","b"]}
{"kind":"step","run":"a","epoch":2,"step":1,"took":[{"peer":"a","positions":[[0,3]]},{"peer":"b","positions":[[4,7]]}]}
{"kind":"step","run":"a","epoch":2,"step":2,"took":[{"peer":"a","positions":[[8,11]]},{"peer":"b"}]}
{"kind":"step","run":"a","epoch":2,"step":3,"took":[{"peer":"a","positions":[[12,15]]},{"peer":"b","positions":[[16,19]]}]}`
	if got, err := DealtShares(strings.NewReader(audit)); err == nil || !strings.Contains(err.Error(), "step 2 ") {
		t.Errorf("%q, %v; want an error that names step 2", got, err)
	}
}

// Four peers have two processors: soon two of them make the steps, and the others hold the state. Whoever dies,
// leaves or comes, no sample is lost or used twice, and all end alike.
//
// Promise: every sample once.
func TestReserve(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	for _, tt := range []struct {
		name string
		do   func(c *cluster, p *peer) error // by peer 0 or 1, when others are in reserve
		who  int
	}{
		{"nobody leaves", func(*cluster, *peer) error { return nil }, 0},
		{"one that computes dies", func(_ *cluster, p *peer) error { p.kill(); return errKilled }, 0},
		{"one in reserve dies", func(c *cluster, _ *peer) error { c.peers[3].kill(); return nil }, 1},
		{"one that computes leaves", func(_ *cluster, p *peer) error { p.g.Drain(); return nil }, 1},
		{"one in reserve leaves", func(c *cluster, _ *peer) error { c.peers[2].g.Drain(); return nil }, 0},
		{"one comes", func(c *cluster, _ *peer) error { c.start(0); return nil }, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			simulate(t, func(t *testing.T) {
				c := newCluster(t, Samples{Count: 2000, Batch: 8, Epochs: 3, Seed: 1})
				c.room = 2
				c.config = func(_ int, cfg *Config) { cfg.forceReserve = true }
				var l auditLog
				c.audit, c.heard = "reserve", func(_ *peer, e event.Event) { l.hear(e) }
				processors := make(chan bool, c.room)
				var alone atomic.Int64 // steps of two
				var once sync.Once
				c.at = func(p *peer, s Shard) (err error) {
					processors <- true
					time.Sleep(2 * time.Millisecond)
					<-processors
					if len(s.Samples) == 4 && alone.Add(1) > 100 && p.index() == tt.who {
						once.Do(func() { err = tt.do(c, p) })
					}
					return err
				}
				for range 4 {
					c.start(4)
				}
				c.wait()
				var gone []*peer
				for _, p := range c.peers {
					if p.drained || p.err != nil {
						gone = append(gone, p)
					}
				}
				c.check(gone...)
				if len(gone) > 1 || alone.Load() < 200 {
					t.Errorf("%d peers are gone, and two have made only %d passes without the others", len(gone), alone.Load())
				}
				if a := l.check(t); a.Walks != c.samples.Epochs {
					t.Errorf("the audit says %+v, want %d walks", a, c.samples.Epochs)
				}
			})
		})
	}
}

// A program may count its steps itself. Who is in reserve has missed some, and what it makes of the few that
// it takes part in is nobody's concern.
//
// The peers are real, so that the reserve is also tested in shared memory.
func TestReserveOfAProgramThatCounts(t *testing.T) {
	t.Parallel() // it mostly sleeps
	c := newCluster(t, Samples{Count: 2000, Batch: 8, Epochs: 3, Seed: 1})
	c.shares = "auto"
	c.room = 2
	c.config = func(_ int, cfg *Config) { cfg.load, cfg.forceReserve = func() float64 { return 1 }, true }
	c.at = func(*peer, Shard) error { time.Sleep(2 * time.Millisecond); return nil }
	own := make([]float64, 4) // steps
	c.applied = func(p *peer, _ uint64) {
		own[p.index()]++
		p.model.marks += own[p.index()]
	}
	c.heard = func(p *peer, e event.Event) {
		if e.Kind == event.Diverged && e.Steps < 740 { // of 750: the last ones may be made by all
			t.Errorf("%s: after step %d: %s", p.id, e.Steps, e.Error)
		}
	}
	for range 4 {
		c.start(4)
	}
	c.check()
	if own[3] > own[0]-200 {
		t.Errorf("one in reserve has made %v steps, one that computes %v", own[3], own[0])
	}
}

// The loop may end with the step after which some go into reserve. Nobody knows then how long steps take
// without them.
func TestReserveWithoutSteps(t *testing.T) {
	m := new(member)
	m.switchOn()
	r := &m.reserve
	r.gen, r.began, r.until = &generation{stateSynced: true}, time.Now().Add(-time.Second), 0
	if all, err := r.stepDone(t.Context()); all || err != nil || r.gen.stateSynced || r.stepTime != 0 {
		t.Errorf("%t, %v; the peers meet: %t, and a step has taken %d ns", all, err, !r.gen.stateSynced, r.stepTime)
	}
}

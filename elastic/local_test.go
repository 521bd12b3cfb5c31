package elastic

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
)

// Rounds become long enough to wait for a twentieth of the time, and stay so.
func TestAutoLocal(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		steps           int
		alone, together []time.Duration // of each peer
		want            int
	}{
		{10, []time.Duration{100 * ms, 90 * ms}, []time.Duration{60 * ms, 50 * ms}, 100},
		{100, []time.Duration{1000 * ms}, []time.Duration{60 * ms}, 0},
		{100, []time.Duration{1000 * ms}, []time.Duration{ms}, sampler.MinLocal},
		{10, []time.Duration{20 * ms}, []time.Duration{500 * ms}, sampler.MaxLocal},
		{10, []time.Duration{time.Second}, []time.Duration{time.Minute}, 100}, // no round takes longer than longRound
		{10, []time.Duration{0}, []time.Duration{60 * ms}, 0},
	} {
		var alone, together uint64 // the largest, and the smallest
		for i := range tt.alone {
			a, b := uint64(tt.alone[i].Microseconds()), uint64(tt.together[i].Microseconds())
			if alone = max(alone, a); i == 0 || b < together {
				together = b
			}
		}
		if got := nextRoundLength(tt.steps, alone, together); got != tt.want {
			t.Errorf("%d steps took %v, and their sum %v: %d from now on, want %d", tt.steps, tt.alone, tt.together, got, tt.want)
		}
	}
}

// What checksums take is no time that peers wait for each other: rounds would become longer.
func TestTimeOfChecksums(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := new(member)
		m.cfg.VerifyEvery = 1
		m.switchOn()
		m.checksums.check.Reduced = func() []Sum { time.Sleep(time.Second); return nil }
		began := time.Now()
		for _, f := range m.features {
			f.afterReduce(began)
		}
		if m.local.reducing > 0 || time.Since(began) == 0 {
			t.Errorf("a sum that was there at once has taken %v", m.local.reducing)
		}
	})
}

// Of four peers that take steps of their own one is killed in the middle of a round, one
// joins and one is drained: every sample is in exactly one round of each walk.
func TestChangesInMidRound(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, Samples{Count: 1000, Batch: 32, Shard: 4, Rows: 16, Epochs: 3, Seed: 1, Local: 5})
		var l auditLog
		c.audit, c.heard = "rounds", func(_ *peer, e event.Event) { l.hear(e) }
		var once sync.Once
		var own [5]int // steps of each peer
		var begun [5]struct {
			round uint64
			own   int // before it
		}
		c.at = func(p *peer, s Shard) error {
			i := p.index()
			if len(s.Samples) > s.Rows {
				t.Errorf("a pass of %d samples, and %d rows", len(s.Samples), s.Rows)
			}
			if s.Step != begun[i].round {
				begun[i].round, begun[i].own = s.Step, own[i]
			}
			if p.g.OwnStep() {
				own[i]++
			}
			_, w, ok := p.g.EarlyRound()
			if ok && (w.Mine > w.Total || len(s.Samples) > 0 && w.Mine == 0) {
				t.Errorf("in a round the weights are %+v", w)
			}
			middle := own[i] == begun[i].own+2 && !s.Last
			if s.Last {
				time.Sleep(reportTime) // a pace at which reports follow each step
			}
			switch {
			case s.Step == 3 && i == 1 && middle:
				p.kill()
				return errKilled
			case s.Step == 6 && i == 0 && middle:
				once.Do(func() { c.start(0) })
				p.awaitChange(c.ctx, p.g.View()+1)
			case s.Step == 10 && i == 2 && middle:
				p.g.Drain()
				p.awaitChange(c.ctx, p.g.View()+1)
			}
			return nil
		}
		for range 4 {
			c.start(4)
		}
		c.wait()
		c.check(c.peers[1], c.peers[2])
		if !c.peers[2].drained {
			t.Error("one was to be drained")
		}
		if a := l.check(t); a.Walks != c.samples.Epochs {
			t.Errorf("the audit says %+v, want %d walks", a, c.samples.Epochs)
		}
		// 1000 samples in batches of 32 are 32 steps in each of 3 walks; what a dead peer had
		// in hand, and each round that is cut short, may take one or two more.
		if n := own[0]; n < 90 || n > 108 {
			t.Errorf("%d steps of a peer's own, want about 96", n)
		}
	})
}

// In the middle of a round that takes long one of three peers is to leave, or all are, or one comes: it
// ends with the local step in hand, and what was learned is in it. What was not computed is in the rounds
// that follow.
//
// Promise: planned changes.
func TestLongRoundIsCutShort(t *testing.T) {
	t.Parallel()
	const when = 5 // passes
	for _, tt := range []struct {
		name    string
		leavers int
	}{{"one leaves", 1}, {"all leave", 3}, {"one comes", 0}} {
		t.Run(tt.name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				c := newCluster(t, Samples{Count: 6000, Batch: 24, Shard: 4, Epochs: 1, Seed: 1, Local: 200})
				var l auditLog
				c.audit, c.heard = "rounds", func(_ *peer, e event.Event) { l.hear(e) }
				var once sync.Once
				var passes [4]int
				var first [4]float64 // weight of each in the first round
				c.at = func(p *peer, s Shard) error {
					i := p.index()
					if s.Step == 0 {
						time.Sleep(time.Second)
					}
					if passes[i]++; s.Step > 0 || passes[i] != when {
						return nil
					}
					switch {
					case tt.leavers == 3: // at the same moment, wherever the others are
						once.Do(func() {
							c.mu.Lock()
							all := slices.Clone(c.peers)
							c.mu.Unlock()
							for _, q := range all {
								<-q.began
								q.g.Drain()
							}
						})
						return nil
					case i < tt.leavers:
						p.g.Drain()
					case tt.leavers == 0:
						once.Do(func() { c.start(0) })
					}
					p.awaitChange(c.ctx, p.g.View()+1)
					return nil
				}
				c.inside = func(p *peer, step uint64) {
					if step == 0 {
						first[p.index()] = p.g.sampler.Next.Weights.Mine
					}
				}
				for range 3 {
					c.start(3)
				}
				c.wait()
				for i, w := range first[:3] {
					if w < 1 || w > 2*when { // who is late has fewer
						t.Errorf("%s has %v passes in the first round, want at most twice %d", c.peers[i].id, w, when)
					}
				}
				a := l.check(t)
				if tt.leavers < 3 {
					c.check(c.peers[:tt.leavers]...)
				}
				if whole := tt.leavers < 3; (a.Walks == 1) != whole || !whole && c.peers[2].steps != 1 {
					t.Errorf("the audit says %+v; %s leaves after %d rounds", a, c.peers[2].id, c.peers[2].steps)
				}
				for i, p := range c.peers[:3] {
					if p.retries > 0 || p.drained != (i < tt.leavers) || p.err != nil {
						t.Errorf("%s: drained %t, %d steps reduced twice, %v", p.id, p.drained, p.retries, p.err)
					}
				}
			})
		})
	}
}

// A program that takes no local steps does not learn from rounds as if they were batches.
func TestProgramWithoutLocalSteps(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.config = func(_ int, cfg *Config) { cfg.Local = 10 }
		p := c.start(1)
		if <-p.done; p.err == nil || !strings.Contains(p.err.Error(), "-local") {
			t.Errorf("error %v, want one that names -local", p.err)
		}
		c = newCluster(t, someSamples)
		c.config = func(_ int, cfg *Config) { cfg.Local = 10 }
		c.at = func(p *peer, _ Shard) error {
			if n := p.g.Local(); n != 10 {
				t.Errorf("%d local steps, want 10", n)
			}
			return nil
		}
		p = c.start(1)
		if c.check(); p.steps != 6 { // 16 batches in each of 3 walks
			t.Errorf("%d rounds, want 6", p.steps)
		}
	})
}

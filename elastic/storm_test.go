package elastic

import (
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// Peers are late at any step, also the last of a walk and where there are fewer samples than peers,
// while others are killed, leave and come: every sample is in one step of each walk, and all end alike.
//
// A thorough run takes -seeds 200.
//
// Promise: every sample once.
// Promise: balanced shares.
func TestLateStorm(t *testing.T) {
	t.Parallel()
	seeds.Each(t, 4, func(t *testing.T, seed uint64) {
		simulate(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			s := Samples{Count: 1 + rng.IntN(60), Batch: 1 + rng.IntN(20), Epochs: 4 + rng.IntN(5), Seed: seed}
			if rng.IntN(2) == 0 {
				s.Shard = 1 + rng.IntN(s.Batch)
			}
			size, shares := 2+rng.IntN(4), []string{"auto", "auto", "auto", "even", "3,1,2"}[rng.IntN(5)]
			steps := uint64(s.Epochs * ((s.Count + s.Batch - 1) / s.Batch))
			c := newCluster(t, s)
			c.shares = shares
			dies, leaves, comes := 1+rng.Uint64N(2*steps), 1+rng.Uint64N(2*steps), 1+rng.Uint64N(2*steps) // or not at all
			victim, leaver, where := rng.IntN(size), rng.IntN(size), rng.IntN(3)
			t.Logf("seed %d: %d peers, shares %s, %+v; p%d dies in step %d (%d), p%d leaves in %d, one comes in %d", seed, size, shares, s, victim, dies, where, leaver, leaves, comes)
			var come, die sync.Once
			var missed atomic.Int64
			kill := func(p *peer, step uint64, at int) (killed bool) {
				if at == where && p.index() == victim && step >= dies && size > 1 {
					die.Do(func() { p.kill(); killed = true })
				}
				return killed
			}
			c.at = func(p *peer, shard Shard) error {
				if p.index() == leaver && leaver != victim && shard.Step >= leaves {
					p.g.Drain()
				}
				if shard.Step >= comes {
					come.Do(func() { c.start(0) })
				}
				if r, late := p.g.current().participants.(*skipper); late && r.late == p.g.Rank() && mix(seed, shard.Step)%2 == 0 {
					missed.Add(1)
					time.Sleep(time.Duration(mix(shard.Step, seed)%40) * time.Millisecond)
				}
				if kill(p, shard.Step, 0) {
					return errKilled
				}
				return nil
			}
			c.before = func(p *peer) error { kill(p, p.g.Steps(), 1); return nil }
			c.inside = func(p *peer, step uint64) { kill(p, step, 2) }
			c.applied = func(p *peer, step uint64) { // all that are in the step come here
				gen := p.g.current()
				if gen.stateSynced && gen.participants.complete() && mix(seed, step)%3 == 0 && p.g.canSkip(gen) {
					_ = p.g.straggler.startSkipping(c.ctx, gen, int(mix(step, seed)%uint64(len(gen.view.Peers)))) // or the ring has broken
				}
			}
			for range size {
				c.start(size)
			}
			c.wait()
			var gone []*peer
			for _, p := range c.peers {
				if p.index() == victim || p.drained || p.err != nil && (p.index() >= size || errors.Is(p.err, ErrGrace)) { // all others may be gone
					gone = append(gone, p)
				}
			}
			if len(gone) < len(c.peers) {
				c.check(gone...)
			}
			t.Logf("%d times late", missed.Load())
		})
	})
}

func mix(a, b uint64) uint64 { return rand.New(rand.NewPCG(a, b)).Uint64() >> 8 }

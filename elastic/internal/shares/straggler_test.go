package shares

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// A troop trains while one of its peers stops now and then.
type troop struct {
	peers      int
	step, back time.Duration // for all together; to have the late one equal again
	stop       time.Duration
	often      float64       // part of the steps in which it stops
	hiccup     time.Duration // by which it is late in the others, at most
}

// work returns how many steps' worth of samples a second brings, if the others wait so long.
func (c troop) work(seed uint64, wait func(*Timeout) time.Duration) float64 {
	rng, n := rand.New(rand.NewPCG(seed, 0)), time.Duration(c.peers)
	var p Timeout
	now, done := time.Duration(0), 0.0
	for range 400 {
		late := time.Duration(rng.Float64() * float64(c.hiccup))
		if rng.Float64() < c.often {
			late = c.stop
		}
		patience := wait(&p)
		p.Record(late)
		now, done = now+c.step+min(late, patience), done+1
		if late <= patience {
			continue
		}
		done -= 1 / float64(n)
		for late -= patience; late > 0; late -= c.step * n / (n - 1) {
			now, done = now+c.step*n/(n-1), done+1
		}
		now += c.back
	}
	return done / now.Seconds()
}

// Whatever a peer does, the others are nearly as fast as with the best time to wait for it that there
// is, always and never included.
//
// The loss is at most a twentieth, if the peer goes on being late in the same way.
//
// Promise: balanced shares.
func TestPatience(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	seeds.Each(t, 50, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 1))
		ms := func(from, to int) time.Duration { return time.Duration(from+rng.IntN(to-from)) * time.Millisecond }
		c := troop{2 + rng.IntN(7), ms(10, 200), ms(1, 30), ms(100, 1000), 0.1 + 0.4*rng.Float64(), ms(1, 50)}
		got := c.work(seed, func(p *Timeout) time.Duration { return p.Wait(c.peers, c.step, c.back) })
		best := 0.0
		for _, w := range []time.Duration{0, c.hiccup / 2, c.hiccup, c.stop} {
			best = max(best, c.work(seed, func(*Timeout) time.Duration { return w }))
		}
		if got < 0.95*best {
			t.Errorf("seed %d, %+v: %.2f steps/s, possible are %.2f", seed, c, got, best)
		}
	})
}

package shares

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// A host has peers that take steps together, and other processes that take the processors from them.
type host struct {
	rng    *rand.Rand
	units  int
	sample []float64 // µs for a unit, by peer
	fixed  float64   // µs of a step whatever is in it
	busy   float64   // other processes for each processor
	wakes  int       // times that a peer is woken in a step
	luck   []float64 // of each peer: its processor has more to do than others have, for a while
	now    float64   // µs
	b      Balance
}

const (
	slice   = 3000.0   // µs that a process has a processor for
	between = 400_000. // µs from one look to the next
)

// step returns what a peer takes for its part: it is woken, and waits for a processor then, and again
// when its slice is over.
func (h *host) step(peer, units int) float64 {
	t := h.fixed + float64(units)*h.sample[peer]
	for range h.wakes + int(t/slice) {
		t += h.busy * h.luck[peer] * slice * h.rng.Float64() * h.rng.ExpFloat64()
	}
	return t
}

// look lets the peers take steps for a while, and returns the share of each.
func (h *host) look() []float64 {
	n := len(h.sample)
	if h.luck == nil {
		h.luck = make([]float64, n)
	}
	for i := range h.luck {
		if h.luck[i] == 0 || h.rng.IntN(6) == 0 {
			h.luck[i] = math.Exp(0.4 * h.rng.NormFloat64())
		}
	}
	cut := Cut(h.units, h.b.Weights(n))
	sum, steps, began := make([]float64, n), 0, h.now
	for h.now-began < between {
		last := 0.0
		for i := range sum {
			t := h.step(i, cut[i])
			sum[i] += t
			last = max(last, t)
		}
		h.now += last + 100
		steps++
	}
	took := make([]int64, n)
	for i, t := range sum {
		if cut[i] > 0 {
			took[i] = int64(1000 * t / float64(steps*cut[i]))
		}
	}
	h.b.Update(h.units, took, int64(1000*(h.now-began)/float64(steps)))
	share := make([]float64, n)
	for i, u := range Cut(h.units, h.b.Weights(n)) {
		share[i] = float64(u) / float64(h.units)
	}
	return share
}

// part returns what the peer has of its even share.
func part(share []float64, peer int) float64 { return share[peer] * float64(len(share)) }

// However busy the host is, equal peers keep about equal shares: none has less than half of an even one
// for long, and most never do.
//
// Promise: balanced shares.
func TestEqualPeersOnABusyHost(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	seeds.Each(t, 100, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		h := &host{rng: rng, units: 32 << rng.IntN(6), sample: make([]float64, 2+rng.IntN(5)), fixed: 50 + 200*rng.Float64(), busy: 30 * rng.Float64(), wakes: 1 + rng.IntN(6)}
		each := 500 + 20000*rng.Float64()*rng.Float64()
		for i := range h.sample {
			h.sample[i] = each / float64(h.units)
		}
		low := 0
		for h.now < 600e6 {
			share := h.look()
			for i := range share {
				if part(share, i) < 0.5 {
					low++
					break
				}
			}
		}
		if low > 300 {
			t.Errorf("seed %d: %d peers, %.0f processes for each processor, a step of %.1f ms: a share is below half of an even one in %d looks", seed, len(h.sample), h.busy, each/1000, low)
		}
	})
}

// A peer that has half the speed for a while has half a share within 5 s, and its own back within 10.
//
// Promise: balanced shares.
func TestHalfTheSpeed(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	seeds.Each(t, 100, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		h := &host{rng: rng, units: 256, sample: make([]float64, 2+rng.IntN(5)), fixed: 50}
		each := 1000 + 20000*rng.Float64()
		for i := range h.sample {
			h.sample[i] = each / 256 * (0.98 + 0.04*rng.Float64())
		}
		slow := rng.IntN(len(h.sample))
		until := func(end float64) (share []float64) {
			for end += h.now; h.now < end; {
				share = h.look()
			}
			return share
		}
		until(4e6 * rng.Float64())
		for range 3 {
			h.sample[slow] *= 2
			share := until(5e6)
			if got, want := share[slow], 1/float64(2*len(share)-1); got > 1.2*want {
				t.Errorf("seed %d: one of %d peers with half the speed has %.2f of a step after 5 s, want %.2f", seed, len(share), got, want)
			}
			until(60e6 * rng.Float64())
			h.sample[slow] /= 2
			if got := part(until(10e6), slow); got < 0.85 {
				t.Errorf("seed %d: one of %d peers has %.2f of an even share 10 s after it has become as fast as the others", seed, len(share), got)
			}
			until(20e6 * rng.Float64())
		}
	})
}

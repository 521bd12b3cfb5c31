package shares

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

func TestCut(t *testing.T) {
	for _, tt := range []struct {
		n             int
		weights, want []int
	}{
		{8, []int{1, 1, 1, 1}, []int{2, 2, 2, 2}},
		{8, []int{1, 1, 1, 1, 1, 1, 1}, []int{2, 1, 1, 1, 1, 1, 1}},
		{7, []int{100, 100, 100, 50}, []int{2, 2, 2, 1}},
		{4, []int{100, 100, 100, 50}, []int{1, 1, 1, 1}}, // nobody has two while another has none
		{128, []int{100, 100, 100, 50}, []int{37, 37, 36, 18}},
		{5, []int{1, 0, 1}, []int{3, 0, 2}},
		{3, []int{0, 0, 0}, []int{1, 1, 1}},
		{0, []int{1, 1}, []int{0, 0}},
	} {
		if got := Cut(tt.n, tt.weights); !slices.Equal(got, tt.want) {
			t.Errorf("Cut(%d, %v) = %v, want %v", tt.n, tt.weights, got, tt.want)
		}
	}
}

// No way to deal whole units has its last peer done earlier.
func TestCutIsTheBest(t *testing.T) {
	seeds.Each(t, 300, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		weights := make([]int, 1+rng.IntN(4))
		for i := range weights {
			weights[i] = 1 + rng.IntN(100)
		}
		n := rng.IntN(12)
		end := func(units []int) (last float64) {
			for i, u := range units {
				last = max(last, float64(u)/float64(weights[i]))
			}
			return last
		}
		got := Cut(n, weights)
		best := math.Inf(1)
		var try func(units []int, left int)
		try = func(units []int, left int) {
			if len(units) == len(weights)-1 {
				best = min(best, end(append(slices.Clone(units), left)))
				return
			}
			for u := range left + 1 {
				try(append(slices.Clone(units), u), left-u)
			}
		}
		try(nil, n)
		if end(got) > best {
			t.Errorf("seed %d: Cut(%d, %v) = %v ends at %v, possible is %v", seed, n, weights, got, end(got), best)
		}
	})
}

// A hall has machines whose speed changes, and noise.
type hall struct {
	rng   *rand.Rand
	took  []float64 // µs for a unit
	noise float64
}

func (h *hall) look() []int64 {
	out := make([]int64, len(h.took))
	for i, t := range h.took {
		out[i] = int64(t * math.Exp(h.noise*h.rng.NormFloat64()))
	}
	return out
}

// end returns what a step takes with the weights of b, against the best there are.
func (h *hall) end(b *Balance, units int) float64 {
	last, speed := 0.0, 0.0
	for i, n := range Cut(units, b.Weights(len(h.took))) {
		last = max(last, float64(n)*h.took[i])
		speed += 1 / h.took[i]
	}
	return last * speed / float64(units)
}

// Promise: balanced shares.
func TestEqualPeersRest(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	seeds.Each(t, 200, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		h := &hall{rng, make([]float64, 2+rng.IntN(7)), 0.04}
		for i := range h.took {
			h.took[i] = 1000
		}
		var b Balance
		for look := range 1000 {
			if b.Update(128, h.look(), 1000*128) {
				t.Fatalf("seed %d: %d equal peers have weights %v after %d looks", seed, len(h.took), b.Uneven(), look)
			}
		}
	})
}

// Wherever the load goes, at any moment of a look, shares have followed after some, and hardly change then.
//
// Promise: balanced shares.
func TestSharesFollow(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	const patience = 40 // looks, of 0.4 s each
	seeds.Each(t, 200, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		h := &hall{rng, make([]float64, 2+rng.IntN(7)), 0.02}
		var b Balance
		for range 5 {
			was, part := h.look(), rng.Float64()
			for i := range h.took {
				h.took[i] = 1000
			}
			h.took[rng.IntN(len(h.took))] *= 1.5 + 3*rng.Float64()
			units, changes := 64+rng.IntN(1000), 0
			for i, now := range h.look() {
				was[i] = int64(part*float64(was[i]) + (1-part)*float64(now))
			}
			b.Update(units, was, 1)
			for range patience - 1 {
				b.Update(units, h.look(), 1)
			}
			best := h.end(&Balance{weights: weigh(h.look())}, units)
			over := h.end(&b, units) / best
			for range minSamples + 1 { // it may have been a trial
				b.Update(units, h.look(), 1)
				over = min(over, h.end(&b, units)/best)
			}
			if over > 1.2 {
				t.Fatalf("seed %d: peers that take %.0f have weights %v: a step takes %.2f times the best", seed, h.took, b.Weights(len(h.took)), over)
			}
			for range 200 {
				if b.Update(units, h.look(), 1) {
					changes++
				}
			}
			if over := h.end(&b, units); over > 1.25 || changes > 8 {
				t.Fatalf("seed %d: peers that take %.0f have weights %v after %d changes: a step takes %.2f times the best", seed, h.took, b.Weights(len(h.took)), changes, over)
			}
		}
	})
}

// The more peers there are, the longer the slowest of them takes in each look, by noise alone. They keep
// the shares that suit them.
//
// Promise: balanced shares.
func TestManyPeersRest(t *testing.T) {
	seeds.Each(t, 10, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		h := &hall{rng, make([]float64, 20+rng.IntN(181)), 0.05}
		for i := range h.took {
			h.took[i] = 1000
		}
		h.took[rng.IntN(len(h.took))] *= 3
		units, changes := 32*len(h.took), 0
		var b Balance
		for look := range 200 {
			if b.Update(units, h.look(), 1) && look > 10 {
				changes++
			}
		}
		if over := h.end(&b, units); changes > 10 || over > 1.6 {
			t.Errorf("seed %d: %d peers have changed their shares %d times, and a step takes %.2f times the best", seed, len(h.took), changes, over)
		}
	})
}

// What is not worth it is left alone: where most of a step is not computation.
func TestSharesRestWhereNothingIsGained(t *testing.T) {
	var b Balance
	for range 50 {
		if b.Update(100, []int64{10, 20}, 100_000) {
			t.Fatalf("weights %v gain 0.3 ms of 100", b.Uneven())
		}
	}
}

// A peer too slow for a whole unit is tried again, in case it has recovered.
func TestIdlePeerIsTriedAgain(t *testing.T) {
	var b Balance
	took := []int64{100, 100, 1000}
	for range 60 {
		b.Update(6, took, 1)
	}
	if units := Cut(6, b.Weights(3)); units[2] != 0 {
		t.Fatalf("one that takes ten times as long has %d of 6 units", units[2])
	}
	for range 200 {
		b.Update(6, []int64{100, 100, 0}, 1)
		if Cut(6, b.Weights(3))[2] > 0 {
			return
		}
	}
	t.Errorf("it is never tried again: weights %v", b.Uneven())
}

// Who has something to do and has not said yet what it takes is not taken for faster meanwhile.
func TestNewcomerIsAwaited(t *testing.T) {
	var b Balance
	b.Begin(128, []int64{1000, 1000, 0})
	for range 100 {
		if b.Update(128, []int64{1000, 1000, 0}, 1) {
			t.Fatalf("weights %v, and nothing is known of the third peer", b.Uneven())
		}
	}
}

// Of more peers than units some have nothing to do. Which ones does not change while all are equal,
// and a slow one makes room for another.
func TestMorePeersThanUnits(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	seeds.Each(t, 50, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		units := 1 + rng.IntN(60)
		h := &hall{rng, make([]float64, units+1+rng.IntN(140)), 0.02}
		for i := range h.took {
			h.took[i] = 1000
		}
		var b Balance
		look := func() bool {
			took := h.look()
			for i, n := range Cut(units, b.Weights(len(took))) {
				if n == 0 {
					took[i] = 0
				}
			}
			return b.Update(units, took, 1)
		}
		for range 200 {
			if look() {
				t.Fatalf("seed %d: %d equal peers with %d units have weights %v", seed, len(h.took), units, b.Uneven())
			}
		}
		h.took[0] *= 3
		for range 10 {
			look()
		}
		if n := Cut(units, b.Weights(len(h.took)))[0]; n > 0 {
			t.Errorf("seed %d: one of %d peers that takes three times as long still has %d of %d units", seed, len(h.took), n, units)
		}
	})
}

func TestBegin(t *testing.T) {
	for _, tt := range []struct {
		was, want []int
		took      []int64
	}{
		{nil, nil, []int64{0, 0}},
		{[]int{100, 50}, []int{100, 50}, []int64{0, 0}},            // after a restart
		{[]int{100, 50}, nil, []int64{0, 0, 0}},                    // of other peers
		{[]int{100, 50}, nil, []int64{100, 105, 0}},                // nearly equal
		{nil, []int{100, 100, 100, 50}, []int64{100, 0, 100, 200}}, // the newcomer is like most
	} {
		b := Balance{weights: tt.was}
		b.Begin(128, tt.took)
		if !slices.Equal(b.Uneven(), tt.want) {
			t.Errorf("weights %v, known %v: begins with %v, want %v", tt.was, tt.took, b.Uneven(), tt.want)
		}
	}
}

func TestSuspicion(t *testing.T) {
	calm, late, all := []int{0, 10, 0}, []int{0, 10, 400}, []int{300, 350, 400}
	for _, tt := range []struct {
		name   string
		looks  [][]int
		spared bool
		want   int
	}{
		{"nobody is late", repeat(calm, 100), false, -1},
		{"late once", [][]int{late, calm, calm}, false, -1},
		{"late once, for long", append([][]int{{0, 0, 1000}}, repeat(calm, 10)...), false, -1},
		{"late again and again", [][]int{late, late}, false, 2},
		{"late in every third look, as steps are long", slices.Repeat([][]int{late, calm, calm}, 5), false, 2},
		{"and then no more", append(repeat(late, 2), repeat(calm, calmUpdates)...), false, -1},
		{"but others go on without it", append(repeat(late, 2), repeat(calm, calmUpdates)...), true, 2},
		{"they cannot: nothing is gained", repeat(late, 2+vainUpdates+restUpdates/2), false, -1},
		{"all are late together", repeat(all, 100), false, -1},
	} {
		var s Detector
		got := -1
		for _, lost := range tt.looks {
			got = s.Update(lost, tt.spared && got >= 0)
		}
		if got != tt.want {
			t.Errorf("%s: %d is suspected, want %d", tt.name, got, tt.want)
		}
	}
}

func repeat(lost []int, times int) (all [][]int) {
	for range times {
		all = append(all, lost)
	}
	return all
}

// Package privacy has the mathematics of differentially private SGD (Abadi et al., 2016), and the budget on a site's disk.
//
// A step takes each record with some probability, clips each record's gradient, and adds Gaussian noise to their sum. Two
// data sets are neighbours if one record of one is blank in the other. The sizes of data sets are public.
//
//	accountant.go  the ε of some steps, and the noise for a given ε
//	random.go      the secret choice of records, and the noise
//	budget.go      the file that records each step before its result is sent
package privacy

import (
	"math"
	"slices"
	"sync"
)

// A Phase is a number of equal steps.
type Phase struct {
	// Rate is the probability with which a step takes a record.
	Rate float64 `json:"rate"`
	// Noise is the standard deviation of the noise, divided by the most that one record can change the sum.
	Noise float64 `json:"noise"`
	Steps int64   `json:"steps"`
}

// A History is all steps that have used a data set.
type History []Phase

// With returns the History after further steps. It does not change h.
func (h History) With(p Phase) History {
	last := len(h) - 1
	if last >= 0 && h[last].Rate == p.Rate && h[last].Noise == p.Noise {
		p.Steps += h[last].Steps
		h = h[:last]
	}
	return append(slices.Clone(h), p)
}

// Steps returns the number of steps.
func (h History) Steps() (steps int64) {
	for _, p := range h {
		steps += p.Steps
	}
	return steps
}

// Valid reports whether a History from a file or from another peer can be accounted for.
func (h History) Valid() bool {
	return !slices.ContainsFunc(h, func(p Phase) bool {
		return !(p.Rate > 0 && p.Rate <= 1 && p.Noise >= noiseGrid && p.Steps > 0 && p.Steps < 1<<40)
	})
}

// Epsilon returns an ε for which the steps together are (ε, δ)-differentially private.
func (h History) Epsilon(delta float64) float64 {
	if h.Steps() == 0 {
		return 0
	}
	return min(h.epsilonByRenyi(delta), h.epsilonWithoutSampling(delta))
}

// epsilonByRenyi adds up Rényi divergences of whole orders, and converts the best by the bound of Balle et al. (2020).
func (h History) epsilonByRenyi(delta float64) float64 {
	moments := make([][]float64, len(h))
	for k, p := range h {
		moments[k] = p.logMoments()
	}

	best := math.Inf(1)
	for i, order := range orders() {
		divergence := 0.0
		for k, p := range h {
			divergence += float64(p.Steps) * moments[k][i] / (order - 1)
		}
		best = min(best, divergence+math.Log1p(-1/order)-math.Log(delta*order)/(order-1))
	}
	return max(best, 0)
}

var orders = sync.OnceValue(func() (all []float64) {
	for order := 2.0; order <= 1024; order = nextOrder(order) {
		all = append(all, order)
	}
	return all
})

func nextOrder(order float64) float64 {
	if order < 64 {
		return order + 1
	}
	return math.Round(order * 1.25)
}

// known has recent results of logMoments. Each step asks for its ε, and only the number of steps has changed.
var known = struct {
	sync.Mutex
	moments map[Phase][]float64
}{moments: map[Phase][]float64{}}

// logMoments returns the logMoment for each of the orders. The caller must not change them.
func (p Phase) logMoments() []float64 {
	const mostKnown = 256

	p.Steps = 0
	known.Lock()
	defer known.Unlock()
	if moments, ok := known.moments[p]; ok {
		return moments
	}

	var moments []float64
	for _, order := range orders() {
		moments = append(moments, p.logMoment(order))
	}
	if len(known.moments) >= mostKnown {
		clear(known.moments)
	}
	known.moments[p] = moments
	return moments
}

// logMoment returns the logarithm of the binomial sum for one step, from Mironov, Talwar and Zhang (2019), section 3.3.
func (p Phase) logMoment(order float64) float64 {
	gaussian := func(k float64) float64 { return k * (k - 1) / (2 * p.Noise * p.Noise) }
	if p.Rate == 1 {
		return gaussian(order)
	}

	odds := p.Rate / (1 - p.Rate)
	binomial := order * math.Log1p(-p.Rate)
	sum := binomial
	for k := 1.0; k <= order; k++ {
		binomial += math.Log(odds * (order - k + 1) / k)
		term := binomial + gaussian(k)
		sum = max(sum, term) + math.Log1p(math.Exp(-math.Abs(sum-term)))
	}
	return sum
}

// epsilonWithoutSampling is exact for steps that take all records, and a bound for others.
func (h History) epsilonWithoutSampling(delta float64) float64 {
	squares := 0.0
	for _, p := range h {
		squares += float64(p.Steps) / (p.Noise * p.Noise)
	}

	const largest = 500 // e to this power is finite
	return least(0, largest, func(epsilon float64) bool { return gaussianDelta(math.Sqrt(squares), epsilon) <= delta })
}

// gaussianDelta returns the δ of a Gaussian mechanism whose sensitivity is mu times its noise (Balle and Wang, 2018).
func gaussianDelta(mu, epsilon float64) float64 {
	tail := func(x float64) float64 { return math.Erfc(x/math.Sqrt2) / 2 }
	return tail(epsilon/mu-mu/2) - math.Exp(epsilon)*tail(epsilon/mu+mu/2)
}

// noiseGrid is the unit to which NoiseFor rounds up, so that peers on any processor choose alike.
const noiseGrid = 1.0 / 8192

// NoiseFor returns the least Noise with which the History and so many further steps stay within ε, or +Inf.
func (h History) NoiseFor(rate float64, steps int64, epsilon, delta float64) float64 {
	noise := least(noiseGrid, 1e6, func(noise float64) bool { return h.With(Phase{rate, noise, steps}).Epsilon(delta) <= epsilon })
	return math.Ceil(noise/noiseGrid) * noiseGrid
}

// least returns about the smallest number between lo and hi from which on a condition holds, or +Inf if it never does.
func least(lo, hi float64, holds func(float64) bool) float64 {
	if !holds(hi) {
		return math.Inf(1)
	}
	for range 50 {
		if middle := (lo + hi) / 2; holds(middle) {
			hi = middle
		} else {
			lo = middle
		}
	}
	return hi
}

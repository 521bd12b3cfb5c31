package solver

import (
	"math"
)

// A Schedule returns the learning rate of a step, counted from 0; see [WithSchedule]. Its result must be
// bit-identical on all peers. So it may depend only on the step, and must avoid math.Exp, math.Pow and the
// like, whose last bit differs between CPUs. The schedules of this package use their own cosine and power
// functions.
type Schedule func(step int) float64

// Constant returns a constant schedule.
func Constant(rate float64) Schedule {
	return func(int) float64 { return rate }
}

// LinearScaling is the rule of Goyal et al. (2017) for a batch k times as large: k times the base
// rate, reached linearly from the base rate over the first warmup steps (they use 5 epochs). base is
// called with the step numbers of the large batch, of which an epoch has fewer.
func LinearScaling(base Schedule, k float64, warmup int) Schedule {
	return func(step int) float64 {
		if step >= warmup {
			return k * base(step)
		}
		return base(step) * (1 + float64((k-1)*float64(step))/float64(warmup))
	}
}

// WarmUp ramps the base rate up linearly over the first steps: step i gets (i+1)/steps of it.
func WarmUp(base Schedule, steps int) Schedule {
	return func(step int) float64 {
		if step >= steps {
			return base(step)
		}
		return base(step) * float64(step+1) / float64(steps)
	}
}

// StepDecay multiplies the rate by factor at each of the given steps.
func StepDecay(rate, factor float64, at ...int) Schedule {
	return func(step int) float64 {
		r := rate
		for _, a := range at {
			if step >= a {
				r *= factor
			}
		}
		return r
	}
}

// Cosine returns a cosine annealing schedule, which goes from the first rate to the second in the given
// number of steps.
func Cosine(from, to float64, steps int) Schedule {
	return func(step int) float64 {
		left := (1 + cosPi(progress(step, steps))) / 2
		return to + float64((from-to)*left)
	}
}

// Polynomial is polynomial decay: to + (from-to)·(1-step/steps)^exponent, and to after that.
// The exponent 1 is linear; LARS uses 2.
func Polynomial(from, to float64, steps, exponent int) Schedule {
	return func(step int) float64 {
		left := power(1-progress(step, steps), exponent)
		return to + float64((from-to)*left)
	}
}

func progress(step, steps int) float64 {
	if step >= steps {
		return 1
	}
	return float64(step) / float64(steps)
}

// cosPi returns cos(πt) for 0 ≤ t ≤ 1, bit-identical on all processors.
func cosPi(t float64) float64 {
	switch {
	case t > 0.5:
		return -cosPi(1 - t)
	case t > 0.25:
		x := math.Pi * (0.5 - t)
		return float64(x * series(x*x, 1, 9)) // the sine
	}
	x := math.Pi * t
	return series(x*x, 0, 9)
}

// series returns the Taylor sum Σ (-1)^i sq^i / (first+2i)! for i < terms.
func series(sq float64, first, terms int) float64 {
	y := 1.0
	for i := terms - 1; i > 0; i-- {
		n := first + 2*i
		y = 1 - float64(sq*y)/float64(n*(n-1))
	}
	return y
}

// power returns xⁿ by repeated squaring, bit-identical on all processors.
func power(x float64, n int) float64 {
	y := 1.0
	for ; n > 0; n >>= 1 {
		if n&1 == 1 {
			y *= x
		}
		x *= x
	}
	return y
}

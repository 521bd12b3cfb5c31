package solver

import (
	"math"
	"unsafe"
)

// limits are the magnitudes below which the kernels flush numbers to 0. A value that decays in every step, such as
// the mean of a gradient that has become 0, would otherwise turn denormal, which is many times slower. A limit of 0
// flushes nothing. The assembly relies on the field order.
type limits[T float] struct {
	value  T // for a mean or a velocity
	square T // for a mean square
	root   T // for a gradient that is about to be squared
}

// limitsFor returns the limits for a rule that divides by at least divisor, which follows from its eps. A small
// divisor makes tiny numbers count, so they are kept.
func limitsFor[T float](divisor float64) limits[T] {
	// This is 2^16 times the smallest normal number, so that its products with learning rates are normal too.
	least, leastRoot := 0x1p-1006, 0x1p-503
	if is32[T]() {
		least, leastRoot = 0x1p-110, 0x1p-55
	}

	// With these margins, flushing changes a step by about as much as rounding the rate to float32 does.
	var l limits[T]
	if divisor >= 0x1p24*least {
		l.value = T(least)
	}
	if divisor >= 0x1p16*leastRoot {
		l.square, l.root = T(least), T(leastRoot)
	}
	return l
}

func flushTiny[T float](x, least T) T {
	if x < least && x > -least {
		return 0
	}
	return x
}

// flushTinySquare is flushTiny for x ≥ 0.
func flushTinySquare[T float](x, least T) T {
	if x < least {
		return 0
	}
	return x
}

// above0 converts eps, and keeps it from becoming 0: it is added to a divisor.
func above0[T float](eps float64) T {
	if is32[T]() {
		return T(max(eps, math.SmallestNonzeroFloat32))
	}
	return T(max(eps, math.SmallestNonzeroFloat64))
}

// finite converts a factor, and keeps it from becoming infinite, as it may for a tiny norm: 0 times
// infinity is NaN.
func finite[T float](factor float64) T {
	if is32[T]() {
		return T(min(factor, math.MaxFloat32))
	}
	return T(min(factor, math.MaxFloat64))
}

func is32[T float]() bool { return unsafe.Sizeof(T(0)) == 4 }

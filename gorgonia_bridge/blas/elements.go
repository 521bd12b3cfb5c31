package blas

import "math"

// elementLoops are the loops of a kernel that work element by element. Each sets len(x) elements of dst, which may be
// one of the operands. The caller must ensure that no slice is shorter than x.
type elementLoops[T float] struct {
	add, sub, mul, div func(dst, x, y []T)

	// These yield x + number, number - x, x·number and x/number.
	shift, subFrom, scale, divBy func(dst, x []T, number T)

	// larger yields the maximum, which is NaN if an operand is.
	larger func(dst, x, y []T)

	// mulAdd yields x·y + z, with the product rounded.
	mulAdd func(dst, x, y, z []T)

	// divOrInf is div, except that it yields +Inf wherever y is 0.
	divOrInf func(dst, x, y []T)

	// divideWhere yields x/by where gate is not 0, and else 0.
	divideWhere func(dst, x, gate []T, by T)

	// The comparisons yield 1 or 0.
	below, above, atMost, atLeast func(dst, x []T, bound T)
	equal                         func(dst, x, y []T)

	// These yield max(x + bias, 0).
	rectifyEach func(dst, x, bias []T)
	rectifyOne  func(dst, x []T, bias T)

	// These yield dy where x + bias is at least 0, and else 0.
	rectifyDiffEach func(dst, x, dy, bias []T)
	rectifyDiffOne  func(dst, x, dy []T, bias T)

	// exp yields exp(x - less), for the softmax. No exponent may be positive.
	exp func(dst, x []T, less T)

	// functions has unary functions by Gorgonia's names. Without assembly it is empty, and Gorgonia's loops run.
	functions map[string]function[T]

	// wideRowMaxima is loops.rowMaxima for one or more rows of at least wideRowBytes. It is nil without assembly.
	wideRowMaxima func(dst, x []T, width int)

	// streaming is nil if the kernel has no such stores.
	streaming *streaming[T]

	// poolBand and poolBandDiff compute 2×2 max pooling and its gradient, for bandBytes of each row of y.
	// They are nil without assembly.
	poolBand     func(y, x []T, m *image)
	poolBandDiff func(dx, x, y, dy []T, m *image)
}

const wideRowBytes = 32

type function[T float] func(dst, x []T)

func plainElementLoops[T float]() elementLoops[T] {
	return elementLoops[T]{
		add: plainAdd[T], sub: plainSub[T], mul: plainMul[T], div: plainDiv[T],
		shift: plainShift[T], subFrom: plainSubFrom[T], scale: plainScale[T], divBy: plainDivBy[T],
		larger: plainLarger[T], equal: plainEqual[T],
		mulAdd: plainMulAdd[T], divOrInf: plainDivOrInf[T], divideWhere: plainDivideWhere[T],
		below: plainBelow[T], above: plainAbove[T], atMost: plainAtMost[T], atLeast: plainAtLeast[T],
		rectifyEach: plainRectifyEach[T], rectifyOne: plainRectifyOne[T],
		rectifyDiffEach: plainRectifyDiffEach[T], rectifyDiffOne: plainRectifyDiffOne[T],
		exp: plainExp[T],
	}
}

// valueIf returns x or 0. It compiles without a branch, which would be unpredictable.
func valueIf[T float](condition bool, x T) T {
	index := 0
	if condition {
		index = 1
	}
	return [2]T{0, x}[index]
}

func plainAdd[T float](dst, x, y []T) {
	dst, y = dst[:len(x)], y[:len(x)]
	for i, v := range x {
		dst[i] = v + y[i]
	}
}

func plainSub[T float](dst, x, y []T) {
	dst, y = dst[:len(x)], y[:len(x)]
	for i, v := range x {
		dst[i] = v - y[i]
	}
}

func plainMul[T float](dst, x, y []T) {
	dst, y = dst[:len(x)], y[:len(x)]
	for i, v := range x {
		dst[i] = v * y[i]
	}
}

func plainDiv[T float](dst, x, y []T) {
	dst, y = dst[:len(x)], y[:len(x)]
	for i, v := range x {
		dst[i] = v / y[i]
	}
}

func plainMulAdd[T float](dst, x, y, z []T) {
	dst, y, z = dst[:len(x)], y[:len(x)], z[:len(x)]
	for i, v := range x {
		dst[i] = T(v*y[i]) + z[i]
	}
}

func plainDivOrInf[T float](dst, x, y []T) {
	dst, y = dst[:len(x)], y[:len(x)]
	for i, v := range x {
		if y[i] == 0 {
			dst[i] = T(math.Inf(1))
		} else {
			dst[i] = v / y[i]
		}
	}
}

func plainLarger[T float](dst, x, y []T) {
	dst, y = dst[:len(x)], y[:len(x)]
	for i, v := range x {
		dst[i] = max(v, y[i])
	}
}

func plainEqual[T float](dst, x, y []T) {
	dst, y = dst[:len(x)], y[:len(x)]
	for i, v := range x {
		dst[i] = valueIf[T](v == y[i], 1)
	}
}

func plainShift[T float](dst, x []T, by T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = v + by
	}
}

func plainSubFrom[T float](dst, x []T, from T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = from - v
	}
}

func plainDivBy[T float](dst, x []T, by T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = v / by
	}
}

func plainScale[T float](dst, x []T, by T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = v * by
	}
}

func plainDivideWhere[T float](dst, x, gate []T, by T) {
	dst, gate = dst[:len(x)], gate[:len(x)]
	for i, v := range x {
		dst[i] = valueIf(gate[i] != 0, v/by)
	}
}

func plainBelow[T float](dst, x []T, bound T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = valueIf[T](v < bound, 1)
	}
}

func plainAbove[T float](dst, x []T, bound T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = valueIf[T](v > bound, 1)
	}
}

func plainAtMost[T float](dst, x []T, bound T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = valueIf[T](v <= bound, 1)
	}
}

func plainAtLeast[T float](dst, x []T, bound T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = valueIf[T](v >= bound, 1)
	}
}

func plainRectifyEach[T float](dst, x, bias []T) {
	dst, bias = dst[:len(x)], bias[:len(x)]
	for i, v := range x {
		dst[i] = max(v+bias[i], 0)
	}
}

func plainRectifyOne[T float](dst, x []T, bias T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = max(v+bias, 0)
	}
}

func plainRectifyDiffEach[T float](dst, x, dy, bias []T) {
	dst, dy, bias = dst[:len(x)], dy[:len(x)], bias[:len(x)]
	for i, v := range x {
		dst[i] = valueIf(v+bias[i] >= 0, dy[i])
	}
}

func plainRectifyDiffOne[T float](dst, x, dy []T, bias T) {
	dst, dy = dst[:len(x)], dy[:len(x)]
	for i, v := range x {
		dst[i] = valueIf(v+bias >= 0, dy[i])
	}
}

func plainExp[T float](dst, x []T, less T) {
	for i, v := range x {
		if sizeOf[T]() == 4 {
			dst[i] = T(exp32(float32(v - less)))
		} else {
			dst[i] = T(math.Exp(float64(v - less)))
		}
	}
}

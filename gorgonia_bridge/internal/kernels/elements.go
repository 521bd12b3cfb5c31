package kernels

import "math"

// elementLoops are the loops of a kernel that work element by element. Each sets len(x) elements of dst, which may be
// one of the operands. The caller must ensure that no slice is shorter than x.
type elementLoops[T float] struct {
	Add, Sub, Mul, Div func(dst, x, y []T)

	// These yield x + number, number - x, x·number and x/number.
	Shift, SubFrom, Scale, DivBy func(dst, x []T, number T)

	// Larger yields the maximum, which is NaN if an operand is.
	Larger func(dst, x, y []T)

	// MulAdd yields x·y + z, with the product rounded.
	MulAdd func(dst, x, y, z []T)

	// DivOrInf is div, except that it yields +Inf wherever y is 0.
	DivOrInf func(dst, x, y []T)

	// DivideWhere yields x/by where gate is not 0, and else 0.
	DivideWhere func(dst, x, gate []T, by T)

	// The comparisons yield 1 or 0.
	Below, Above, AtMost, AtLeast func(dst, x []T, bound T)
	Equal                         func(dst, x, y []T)

	// Clip limits x to the range from -bound to bound. Sign yields -1 or 1. Both leave NaN and zeros as they are.
	Clip func(dst, x []T, bound T)
	Sign func(dst, x []T)

	// These yield max(x + bias, 0).
	RectifyEach func(dst, x, bias []T)
	RectifyOne  func(dst, x []T, bias T)

	// These yield dy where x + bias is at least 0, and else 0.
	RectifyDiffEach func(dst, x, dy, bias []T)
	RectifyDiffOne  func(dst, x, dy []T, bias T)

	// Exp yields exp(x - less), for the softmax. No exponent may be positive.
	Exp func(dst, x []T, less T)

	// Functions has unary functions by Gorgonia's names. Without assembly it is empty, and Gorgonia's loops run.
	Functions map[string]function[T]

	// FinishAdam takes the numbers β₁, β₂, c₁, c₂, ε and -η. It sets m to m·β₁ + x and v to v·β₂ + y, and then x to
	// m·c₁·-η / (√(v·c₂) + ε), as DivOrInf divides. It is nil without assembly.
	FinishAdam func(m, v, x, y []T, numbers *[6]T)

	// wideRowMaxima is Loops.RowMaxima for one or more rows of at least wideRowBytes. It is nil without assembly.
	wideRowMaxima func(dst, x []T, width int)

	// Streaming is nil if the kernel has no such stores.
	Streaming *streaming[T]

	// PoolBand and PoolBandDiff compute 2×2 max pooling and its gradient, for BandBytes of each row of y.
	// They are nil without assembly.
	PoolBand     func(y, x []T, m *Image)
	PoolBandDiff func(dx, x, y, dy []T, m *Image)
}

// An Image has the width of a channel, and the height and the width of its pooled result.
type Image struct{ W, OH, OW int }

const wideRowBytes = 32

type function[T float] func(dst, x []T)

func plainElementLoops[T float]() elementLoops[T] {
	return elementLoops[T]{
		Add: plainAdd[T], Sub: plainSub[T], Mul: plainMul[T], Div: plainDiv[T],
		Shift: plainShift[T], SubFrom: plainSubFrom[T], Scale: plainScale[T], DivBy: plainDivBy[T],
		Larger: plainLarger[T], Equal: plainEqual[T],
		MulAdd: plainMulAdd[T], DivOrInf: plainDivOrInf[T], DivideWhere: plainDivideWhere[T],
		Below: plainBelow[T], Above: plainAbove[T], AtMost: plainAtMost[T], AtLeast: plainAtLeast[T],
		Clip: plainClip[T], Sign: plainSign[T],
		RectifyEach: plainRectifyEach[T], RectifyOne: plainRectifyOne[T],
		RectifyDiffEach: plainRectifyDiffEach[T], RectifyDiffOne: plainRectifyDiffOne[T],
		Exp: plainExp[T],
	}
}

// ValueIf returns x or 0. It compiles without a branch, which would be unpredictable.
func ValueIf[T float](condition bool, x T) T {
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
		dst[i] = ValueIf[T](v == y[i], 1)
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
		dst[i] = ValueIf(gate[i] != 0, v/by)
	}
}

func plainBelow[T float](dst, x []T, bound T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = ValueIf[T](v < bound, 1)
	}
}

func plainAbove[T float](dst, x []T, bound T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = ValueIf[T](v > bound, 1)
	}
}

func plainAtMost[T float](dst, x []T, bound T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = ValueIf[T](v <= bound, 1)
	}
}

func plainAtLeast[T float](dst, x []T, bound T) {
	dst = dst[:len(x)]
	for i, v := range x {
		dst[i] = ValueIf[T](v >= bound, 1)
	}
}

func plainClip[T float](dst, x []T, bound T) {
	dst = dst[:len(x)]
	for i, v := range x {
		switch {
		case v < -bound:
			v = -bound
		case v > bound:
			v = bound
		}
		dst[i] = v
	}
}

func plainSign[T float](dst, x []T) {
	dst = dst[:len(x)]
	for i, v := range x {
		switch {
		case v < 0:
			v = -1
		case v > 0:
			v = 1
		}
		dst[i] = v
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
		dst[i] = ValueIf(v+bias[i] >= 0, dy[i])
	}
}

func plainRectifyDiffOne[T float](dst, x, dy []T, bias T) {
	dst, dy = dst[:len(x)], dy[:len(x)]
	for i, v := range x {
		dst[i] = ValueIf(v+bias >= 0, dy[i])
	}
}

func plainExp[T float](dst, x []T, less T) {
	for i, v := range x {
		if SizeOf[T]() == 4 {
			dst[i] = T(exp32(float32(v - less)))
		} else {
			dst[i] = T(math.Exp(float64(v - less)))
		}
	}
}

// exp32 returns eˣ for x ≤ 0 to within 2 ulp, as 2ⁿ·eʳ with |r| ≤ ln(2)/2. Subnormal results
// are flushed to 0. Products are rounded before they are added (no FMA), to match the assembly.
func exp32(x float32) float32 {
	const (
		perLn2  = 1 / math.Ln2
		ln2High = 0.693359375 // few bits, so that times n it is exact
		ln2Low  = math.Ln2 - ln2High
		whole   = 3 << 22 // adding this rounds a float32 to an integer
	)
	switch {
	case x < -87.33654:
		return 0
	case x != x:
		return x
	}
	n := float32(float32(x*perLn2)+whole) - whole
	r := x - float32(n*ln2High) - float32(n*ln2Low)
	p := float32(r * (1. / 5040))
	for _, c := range [...]float32{1. / 720, 1. / 120, 1. / 24, 1. / 6, 1. / 2, 1} {
		p = float32(r * (c + p))
	}
	return (1 + p) * math.Float32frombits(uint32(int32(n)+127)<<23)
}

// BandBytes is the width of the result of the kernel's PoolBand.
const BandBytes = 16

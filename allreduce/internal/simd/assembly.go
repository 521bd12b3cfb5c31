//go:build (amd64 || arm64) && !noasm

package simd

// The assembly loops process only whole vectors, or whole blocks. Each function below wraps
// such a loop (whole) into a kernel: it checks the lengths, as the Go versions do, and passes
// the tail of the slice to the Go version. Here "vector" means what one iteration handles, and
// lanes is its number of elements.

// loops holds the assembly loops for one element type.
type loops[T Number] struct {
	lanes              int
	add, min, max, mul func(dst, src *T, n int)
	scale              func(dst *T, by T, n int)
	addScale           func(dst, src *T, by T, n int)
	sum                func(dsts *[]T, ndsts int, srcs *[]T, nsrcs int, n int)
	sumScale           func(dsts *[]T, ndsts int, srcs *[]T, nsrcs int, by T, n int)
}

func (l loops[T]) kernels() Kernels[T] {
	return Kernels[T]{
		Add: pairs(l.lanes, l.add, add[T]),
		Min: pairs(l.lanes, l.min, minimum[T]),
		Max: pairs(l.lanes, l.max, maximum[T]),
		Mul: pairs(l.lanes, l.mul, mul[T]),
		Scale: func(dst []T, by T) {
			n := len(dst) &^ (l.lanes - 1)
			if n > 0 {
				l.scale(&dst[0], by, n)
			}
			scale(dst[n:], by)
		},
		AddScale: func(dst, src []T, by T) {
			src = src[:len(dst)]
			n := len(dst) &^ (l.lanes - 1)
			if n > 0 {
				l.addScale(&dst[0], &src[0], by, n)
			}
			addScale(dst[n:], src[n:], by)
		},
		Sum: sums(l.lanes, l.sum),
		SumScale: func(dsts, srcs [][]T, by T) {
			n := common(dsts, srcs) &^ (l.lanes - 1)
			if n > 0 {
				l.sumScale(&dsts[0], len(dsts), &srcs[0], len(srcs), by, n)
			}
			sumScale(dsts, srcs, by, n)
		},
	}
}

func squaring[T float32 | float64](lanes int, whole func(x *T, n int) float64) func(x []T) float64 {
	return func(x []T) float64 {
		n := len(x) &^ (lanes - 1)
		if n == 0 {
			return squares(x)
		}
		return whole(&x[0], n) + squares(x[n:])
	}
}

func pairs[T Number](lanes int, whole func(dst, src *T, n int), rest func(dst, src []T)) func(dst, src []T) {
	return func(dst, src []T) {
		src = src[:len(dst)]
		n := len(dst) &^ (lanes - 1)
		if n > 0 {
			whole(&dst[0], &src[0], n)
		}
		rest(dst[n:], src[n:])
	}
}

func sums[T Number](lanes int, whole func(dsts *[]T, ndsts int, srcs *[]T, nsrcs int, n int)) func(dsts, srcs [][]T) {
	return func(dsts, srcs [][]T) {
		n := common(dsts, srcs) &^ (lanes - 1)
		if n > 0 {
			whole(&dsts[0], len(dsts), &srcs[0], len(srcs), n)
		}
		sum(dsts, srcs, n)
	}
}

// common returns len(dsts[0]), and panics if any other slice is shorter.
func common[T any](dsts, srcs [][]T) int {
	n := len(dsts[0])
	_ = srcs[0]
	for _, d := range dsts {
		_ = d[:n:len(d)]
	}
	for _, s := range srcs {
		_ = s[:n:len(s)]
	}
	return n
}

func conversion[D, S any](lanes int, whole func(dst *D, src *S, n int), rest func(dst []D, src []S)) func(dst []D, src []S) {
	return func(dst []D, src []S) {
		src = src[:len(dst)]
		n := len(dst) &^ (lanes - 1)
		if n > 0 {
			whole(&dst[0], &src[0], n)
		}
		rest(dst[n:], src[n:])
	}
}

func folding[D any](whole func(dst *D, x *float32, parts, n int), rest func(dst []D, x []float32, n int)) func(dst []D, x []float32, n int) {
	return func(dst []D, x []float32, n int) {
		b := len(x) / n
		if b > 0 {
			whole(&dst[:b][0], &x[0], b, n)
		}
		rest(dst[b:], x[b*n:], n)
	}
}

func rounding(whole func(q *int8, x, by *float32, blocks, n int)) func(q []int8, x, by []float32, n int) {
	return func(q []int8, x, by []float32, n int) {
		q = q[:len(x)]
		b := len(x) / n
		if b > 0 {
			whole(&q[0], &x[0], &by[:b][0], b, n)
		}
		round(q[b*n:], x[b*n:], by[b:], n)
	}
}

func dequantising(whole func(dst *float32, q *int8, scales *float32, blocks, n int)) func(dst []float32, q []int8, scales []float32, n int) {
	return func(dst []float32, q []int8, scales []float32, n int) {
		q = q[:len(dst)]
		b := len(dst) / n
		if b > 0 {
			whole(&dst[0], &q[0], &scales[:b][0], b, n)
		}
		dequantise(dst[b*n:], q[b*n:], scales[b:], n)
	}
}

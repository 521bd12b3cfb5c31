package solver

import (
	"math"
	"unsafe"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

type float interface{ float32 | float64 }

// kernels are the inner loops of the optimizers: each is one pass over a parameter's weights w,
// gradient g and state m, v. This file has them in Go, together with the gradient checks and norms;
// assembly.go has versions for AVX2 and NEON, with bit-identical results.
//
// Every product is wrapped in a conversion T(…). That forbids the compiler to emit a fused
// multiply-add (GOAMD64=v3, arm64), with which peers on different processors would drift apart.
type kernels[T float] struct {
	sgd                         func(w, g []T, c coef[T])
	momentum, nesterov, rmsprop func(w, g, v []T, c coef[T])
	adam                        func(w, g, m, v []T, c coef[T])
	lamb                        func(u, w, g, m, v []T, c coef[T])
	peak                        func(x []T) uint64
	lanes                       func(x []T) [lanes]float64
}

func plain[T float]() kernels[T] {
	return kernels[T]{sgd[T], momentum[T], nesterov[T], rmsprop[T], adam[T], lamb[T], peak[T], laneSquares[T]}
}

// A coef holds the coefficients for one parameter in one step. The assembly relies on the field order.
type coef[T float] struct {
	scale, clip T // the gradient is multiplied by scale, then clamped to ±clip
	l2          T // l2·weight is added to the gradient
	rate, keep  T // the weight becomes keep·weight - rate·direction
	beta1, new1 T // a mean becomes beta1·mean + new1·gradient
	beta2, new2 T // the same for the mean square
	eps         T
	least       limits[T]
}

// sgd: the direction is the gradient.
func sgd[T float](w, g []T, c coef[T]) {
	g = g[:len(w)]
	for i, x := range g {
		x = clamp(T(x*c.scale), c.clip) + T(c.l2*w[i])
		w[i] = T(c.keep*w[i]) - T(c.rate*x)
	}
}

// momentum: the direction is the velocity, which is a sum of gradients.
func momentum[T float](w, g, v []T, c coef[T]) {
	g, v = g[:len(w)], v[:len(w)]
	for i, x := range g {
		x = clamp(T(x*c.scale), c.clip) + T(c.l2*w[i])
		v[i] = flushTiny(T(c.beta1*v[i])+x, c.least.value)
		w[i] = T(c.keep*w[i]) - T(c.rate*v[i])
	}
}

// nesterov: the direction is what the velocity would be after one more such step.
func nesterov[T float](w, g, v []T, c coef[T]) {
	g, v = g[:len(w)], v[:len(w)]
	for i, x := range g {
		x = clamp(T(x*c.scale), c.clip) + T(c.l2*w[i])
		v[i] = flushTiny(T(c.beta1*v[i])+x, c.least.value)
		w[i] = T(c.keep*w[i]) - T(c.rate*(x+T(c.beta1*v[i])))
	}
}

// rmsprop: the direction is the gradient over the root of the mean square.
func rmsprop[T float](w, g, v []T, c coef[T]) {
	g, v = g[:len(w)], v[:len(w)]
	for i, x := range g {
		x = clamp(T(x*c.scale), c.clip) + T(c.l2*w[i])
		y := flushTiny(x, c.least.root)
		v[i] = flushTinySquare(T(c.beta2*v[i])+T(T(c.new2*y)*y), c.least.square)
		w[i] = T(c.keep*w[i]) - T(T(c.rate*x)/root(v[i]+c.eps))
	}
}

// adam: the direction is the mean over the root of the mean square.
func adam[T float](w, g, m, v []T, c coef[T]) {
	g, m, v = g[:len(w)], m[:len(w)], v[:len(w)]
	scale, clip, l2, rate, keep := c.scale, c.clip, c.l2, c.rate, c.keep
	beta1, new1, beta2, new2, eps := c.beta1, c.new1, c.beta2, c.new2, c.eps
	for i, x := range g {
		x = clamp(T(x*scale), clip) + T(l2*w[i])
		mean := flushTiny(T(beta1*m[i])+T(new1*x), c.least.value)
		y := flushTiny(x, c.least.root)
		sq := flushTinySquare(T(beta2*v[i])+T(T(new2*y)*y), c.least.square)
		m[i], v[i] = mean, sq
		w[i] = T(keep*w[i]) - T(T(rate*mean)/(root(sq)+eps))
	}
}

// lamb writes Adam's direction plus keep·w to u, and does not change w.
func lamb[T float](u, w, g, m, v []T, c coef[T]) {
	u, g, m, v = u[:len(w)], g[:len(w)], m[:len(w)], v[:len(w)]
	for i, x := range g {
		x = clamp(T(x*c.scale), c.clip) + T(c.l2*w[i])
		m[i] = flushTiny(T(c.beta1*m[i])+T(c.new1*x), c.least.value)
		y := flushTiny(x, c.least.root)
		v[i] = flushTinySquare(T(c.beta2*v[i])+T(T(c.new2*y)*y), c.least.square)
		u[i] = T(T(c.rate*m[i])/(root(v[i])+c.eps)) + T(c.keep*w[i])
	}
}

// scaleAndClip writes the scaled and clamped gradient to x.
func scaleAndClip[T float](x, g []T, c coef[T]) {
	x = x[:len(g)]
	for i, y := range g {
		x[i] = clamp(T(y*c.scale), c.clip)
	}
}

func clamp[T float](x, limit T) T {
	if x > limit {
		return limit
	}
	if x < -limit {
		return -limit
	}
	return x
}

// root is the correctly rounded square root in both types: IEEE 754 requires that, and computing a
// float32 root in float64 rounds to the same result.
func root[T float](x T) T { return T(math.Sqrt(float64(x))) }

// The bit patterns from which a gradient is too large: 2^64, whose square overflows float32, and
// 2^480, so that no float64 sum of squares overflows.
const (
	tooLarge32 = 0x5f800000
	tooLarge64 = 0x5df0000000000000
)

func usableArray(a array.Array) bool { return kernels32.usable(a.F32) && kernels64.usable(a.F64) }

// usable reports whether no element is NaN or too large.
func (k *kernels[T]) usable(x []T) bool {
	if unsafe.Sizeof(T(0)) == 4 {
		return k.peak(x) < tooLarge32
	}
	return k.peak(x) < tooLarge64
}

// Elements is for package gorgonia_bridge: it holds the elements of one parameter, in memory order.
type Elements struct {
	// F32 holds the elements of a float32 parameter, and is nil otherwise.
	F32 []float32

	// F64 holds the elements of a float64 parameter, and is nil otherwise.
	F64 []float64
}

// Largest returns the index of the element that is farthest from zero. NaN counts as the farthest.
func (e Elements) Largest() int {
	if e.F64 != nil {
		return kernels64.largest(e.F64)
	}
	return kernels32.largest(e.F32)
}

func (k *kernels[T]) largest(x []T) int {
	const block = 1024 // the block with the largest element is read twice
	var best uint64
	from := 0
	for lo := 0; lo < len(x); lo += block {
		if p := k.peak(x[lo:min(lo+block, len(x))]); p > best {
			best, from = p, lo
		}
	}
	for i, v := range x[from:] {
		if magnitude(v) == best {
			return from + i
		}
	}
	return 0
}

// peak returns the largest magnitude.
func peak[T float](x []T) uint64 {
	var p uint64
	for _, v := range x {
		p = max(p, magnitude(v))
	}
	return p
}

// magnitude returns the bits of x without the sign, which compare like the absolute values.
func magnitude[T float](x T) uint64 {
	if unsafe.Sizeof(x) == 4 {
		return uint64(math.Float32bits(float32(x)) & math.MaxInt32)
	}
	return math.Float64bits(float64(x)) & math.MaxInt64
}

// sumOfSquares returns the sum of the squares of all elements.
func sumOfSquares(a array.Array) float64 { return kernels32.squares(a.F32) + kernels64.squares(a.F64) }

const (
	lanes = 8
	block = 4096 // a multiple of lanes
)

// squares returns the sum of squares, in an order that depends only on the length: blocks one after
// another; within a block element i goes to accumulator ("lane") i mod 8; the lanes as a tree.
func (k *kernels[T]) squares(x []T) float64 {
	var total float64
	for len(x) > 0 {
		n := min(len(x), block)
		whole := n &^ (lanes - 1)
		a := k.lanes(x[:whole])
		for i, v := range x[whole:n] {
			a[i] += square(v)
		}
		total += sumOfLanes(a)
		x = x[n:]
	}
	return total
}

func sumOfLanes(a [lanes]float64) float64 {
	return ((a[0] + a[4]) + (a[2] + a[6])) + ((a[1] + a[5]) + (a[3] + a[7]))
}

// laneSquares returns the sums of squares of the 8 lanes. len(x) is a multiple of 8.
func laneSquares[T float](x []T) [lanes]float64 {
	var a0, a1, a2, a3, a4, a5, a6, a7 float64
	for len(x) >= lanes {
		y := x[:lanes:lanes]
		a0 += square(y[0])
		a1 += square(y[1])
		a2 += square(y[2])
		a3 += square(y[3])
		a4 += square(y[4])
		a5 += square(y[5])
		a6 += square(y[6])
		a7 += square(y[7])
		x = x[lanes:]
	}
	return [lanes]float64{a0, a1, a2, a3, a4, a5, a6, a7}
}

func square[T float](x T) float64 {
	y := float64(x)
	return float64(y * y)
}

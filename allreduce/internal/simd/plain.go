package simd

import (
	"math"
	"sync"
)

// The arithmetic kernels and the conversions to 16 bits, in plain Go. They are used where there is no
// assembly, and otherwise for the last elements of a slice, which do not fill a SIMD register.
//
// The loops are written so that the compiler drops the bounds checks. They then
// store one element per cycle; unrolling by four or eight is no faster.
//
// A product that is added to something is first converted explicitly to its own type.
// Otherwise the compiler may emit a fused multiply-add, as it does for arm64, which
// rounds only once.

func add[T Number](dst, src []T) {
	src = src[:len(dst)]
	for i := range dst {
		dst[i] = src[i] + dst[i]
	}
}

func mul[T Number](dst, src []T) {
	src = src[:len(dst)]
	for i := range dst {
		dst[i] = src[i] * dst[i]
	}
}

// minimum and maximum propagate NaN, as the builtins do.

func minimum[T Number](dst, src []T) {
	src = src[:len(dst)]
	for i := range dst {
		dst[i] = min(src[i], dst[i])
	}
}

func maximum[T Number](dst, src []T) {
	src = src[:len(dst)]
	for i := range dst {
		dst[i] = max(src[i], dst[i])
	}
}

func scale[T Number](dst []T, by T) {
	for i := range dst {
		dst[i] *= by
	}
}

func addScale[T Number](dst, src []T, by T) {
	src = src[:len(dst)]
	for i := range dst {
		dst[i] = (src[i] + dst[i]) * by
	}
}

// squares keeps four sums, so that an addition need not wait for the one before it.
func squares[T float32 | float64](x []T) float64 {
	var a, b, c, d float64
	for ; len(x) >= 4; x = x[4:] {
		p, q, r, s := float64(x[0]), float64(x[1]), float64(x[2]), float64(x[3])
		a, b, c, d = a+p*p, b+q*q, c+r*r, d+s*s
	}
	for _, v := range x {
		a += float64(v) * float64(v)
	}
	return a + b + c + d
}

// Sums are computed sumLen elements at a time, in a buffer that stays in the L1 cache.
// Up to sumFew elements (small vectors, and the tail of an assembly loop) are summed
// one by one, to avoid zeroing that buffer.
const (
	sumLen = 512
	sumFew = 32
)

// sum is Kernels.Sum for the elements from index lo on.
func sum[T Number](dsts, srcs [][]T, lo int) {
	if len(dsts[0])-lo > sumFew {
		sumMany(dsts, srcs, lo)
		return
	}
	for i := lo; i < len(dsts[0]); i++ {
		x := sumOne(srcs, i)
		for _, d := range dsts {
			d[i] = x
		}
	}
}

// sumScale is sum followed by a multiplication.
func sumScale[T Number](dsts, srcs [][]T, by T, lo int) {
	if len(dsts[0])-lo > sumFew {
		sumScaleMany(dsts, srcs, by, lo)
		return
	}
	for i := lo; i < len(dsts[0]); i++ {
		x := sumOne(srcs, i) * by
		for _, d := range dsts {
			d[i] = x
		}
	}
}

func sumOne[T Number](srcs [][]T, i int) T {
	x := srcs[0][i]
	for _, s := range srcs[1:] {
		x += s[i]
	}
	return x
}

//go:noinline
func sumMany[T Number](dsts, srcs [][]T, lo int) {
	var part [sumLen]T
	for n := len(dsts[0]); lo < n; lo += sumLen {
		hi := min(lo+sumLen, n)
		store(dsts, sumPart(part[:hi-lo], srcs, lo, hi), lo, hi)
	}
}

//go:noinline
func sumScaleMany[T Number](dsts, srcs [][]T, by T, lo int) {
	var part [sumLen]T
	for n := len(dsts[0]); lo < n; lo += sumLen {
		hi := min(lo+sumLen, n)
		p := sumPart(part[:hi-lo], srcs, lo, hi)
		scale(p, by)
		store(dsts, p, lo, hi)
	}
}

// sumPart sums elements lo to hi of srcs into part, and returns it.
func sumPart[T Number](part []T, srcs [][]T, lo, hi int) []T {
	copy(part, srcs[0][lo:hi])
	for _, s := range srcs[1:] {
		s = s[lo:hi][:len(part)]
		for i := range part {
			part[i] += s[i]
		}
	}
	return part
}

func store[T Number](dsts [][]T, part []T, lo, hi int) {
	for _, d := range dsts {
		copy(d[lo:hi], part)
	}
}

// bfloat16s adds just under half a unit in the last place, plus one if that bit is odd, and
// truncates. This rounds to nearest even, and carries into the exponent.
func bfloat16s(dst []uint16, src []float32) {
	dst = dst[:len(src)]
	for i, f := range src {
		u := math.Float32bits(f)
		if u&^signBit > infinity { // NaN: rounding could make it an infinity
			dst[i] = uint16((u | quiet) >> 16)
		} else {
			dst[i] = uint16((u + 0x7fff + u>>16&1) >> 16)
		}
	}
}

func floatsOfBFloat16(dst []float32, src []uint16) {
	src = src[:len(dst)]
	for i := range dst {
		u := uint32(src[i]) << 16
		if u&^signBit > infinity {
			u |= quiet
		}
		dst[i] = math.Float32frombits(u)
	}
}

// Bits of float32.
const (
	signBit  = 1 << 31
	infinity = 0xff << 23
	quiet    = 1 << 22
	overflow = (127 + 16) << 23 // 2^16: from here on no half is finite
	smallest = (127 - 14) << 23 // 2^-14: from here on halves are normal
	rebias   = (127 - 15) << 23 // between the exponents of the two formats
	units    = (127 - 1) << 23  // 2^-1, whose last place is 2^-24, that of the subnormal halves
)

// halves converts to binary16. It handles normal numbers inline, which is twice as fast.
func halves(dst []uint16, src []float32) {
	dst = dst[:len(src)]
	for i, f := range src {
		u := math.Float32bits(f)
		if a := u &^ signBit; a-smallest < overflow-smallest {
			// Adding just under half of the last place, and one more if it is
			// odd, rounds to nearest even, and carries into the exponent.
			a += 0xfff + a>>13&1
			dst[i] = uint16(u>>16&0x8000) | uint16((a-rebias)>>13)
		} else {
			dst[i] = uint16(u>>16&0x8000) | specialHalf(a)
		}
	}
}

// specialHalf converts a magnitude whose binary16 form is zero, subnormal, infinite or NaN.
func specialHalf(a uint32) uint16 {
	switch {
	case a < smallest: // the addition does the rounding
		f := math.Float32frombits(a) + math.Float32frombits(units)
		return uint16(math.Float32bits(f) - units)
	case a > infinity:
		return 0x7e00 | uint16(a>>13&0x3ff)
	}
	return 0x7c00
}

// floats converts from binary16 through a lookup table, which is three times as fast as computing.
func floats(dst []float32, src []uint16) {
	table := floatTable()
	dst = dst[:len(src)]
	for i, h := range src {
		dst[i] = table[h]
	}
}

var floatTable = sync.OnceValue(func() *[1 << 16]float32 {
	t := new([1 << 16]float32)
	for h := range t {
		t[h] = float(uint16(h))
	}
	return t
})

func float(h uint16) float32 {
	sign := uint32(h&0x8000) << 16
	u := uint32(h&0x7fff) << 13
	switch {
	case u < 1<<23: // subnormal: count in units of 2^-24
		return math.Float32frombits(sign | math.Float32bits(float32(u>>13)*(1.0/(1<<24))))
	case u < 0x1f<<23:
		return math.Float32frombits(sign | u + rebias)
	case u == 0x1f<<23:
		return math.Float32frombits(sign | infinity)
	}
	return math.Float32frombits(sign | infinity | quiet | u&(1<<23-1))
}

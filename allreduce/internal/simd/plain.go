package simd

import (
	"math"
	"sync"
)

// This file has the arithmetic and the conversions to 16 bits in plain Go. They are the kernels
// where there is no assembly, and elsewhere do the last elements, which fill no vector.
//
// The loops are written so that the compiler drops the bounds checks. They then
// store one element a cycle; blocks of four or eight are no faster.
//
// Where a product is added to something, it is converted to its own type first:
// without that a compiler may fuse the two, as it does for arm64, and then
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

// minimum and maximum pass NaN on, as the builtins do.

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

// sumLen is how many elements of a sum are made at a time: they stay in the
// first cache. Up to sumFew are made one by one, without memory that would have to
// be cleared first: what is left by an assembly loop, and small vectors.
const (
	sumLen = 512
	sumFew = 32
)

// sum adds up the elements from lo on.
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

// sumScale is sum, and then times by.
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

// sumPart returns the sum of elements lo to hi, made in part.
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

// bfloat16s adds just under half of the last place, one more if that is odd, and
// cuts: this rounds to nearest even, and carries into the exponent.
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

// halves treats normal numbers in line: that is twice as fast.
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
			dst[i] = uint16(u>>16&0x8000) | oddHalf(a)
		}
	}
}

// oddHalf converts the magnitude of what is not a normal half.
func oddHalf(a uint32) uint16 {
	switch {
	case a < smallest: // the addition does the rounding
		f := math.Float32frombits(a) + math.Float32frombits(units)
		return uint16(math.Float32bits(f) - units)
	case a > infinity:
		return 0x7e00 | uint16(a>>13&0x3ff)
	}
	return 0x7c00
}

// floats looks halves up: there are not many, and computing takes three times
// as long.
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

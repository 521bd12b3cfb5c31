// Package simd holds the inner loops (kernels) of allreduce: reductions, conversions,
// quantisation, copies and a hash. Each is written in plain Go and in assembly for AVX2 and
// AVX-512, and the common ones also for NEON. The best implementation that the processor supports is
// selected at start-up. The build tag noasm keeps only the Go versions, and
// GODEBUG=cpu.avx512f=off or cpu.avx2=off disables a level.
//
// All implementations give bitwise equal results, so peers with different processors
// agree. Sums of squares and NaNs are the exceptions: if both operands are NaN, Go does not specify the
// payload of the result; and a new NaN, such as ∞-∞, has its sign bit set on amd64 but not on arm64.
//
// github.com/viterin/vek adds float32 as fast as this package (see ringbench kernels),
// but it supports only floats and AVX2, its min and max drop NaN, it neither converts nor
// quantises, and noasm does not disable it. The hash is that of github.com/zeebo/xxh3,
// which runs at memory speed.
//
// The assembly is generated: that for amd64 by the folder gen, a module of its own, and that for
// arm64 by cmd/internal/kernelgen.
package simd

import (
	"github.com/zeebo/xxh3"
)

//go:generate go -C gen run . -out ../kernels_amd64.s -stubs ../kernels_amd64.go -pkg simd

// Number is an element type with kernels.
type Number interface {
	float32 | float64 | int32 | int64
}

// Kernels are the loops over elements of one type. Each works on the first
// len(dst) elements; src must have at least as many, and be dst or not overlap
// with it. In all of them src is the left operand, dst the right one, and the
// result goes to dst. Min and Max are NaN if an operand is, as the builtins.
//
// Like copy, a call cannot be preempted. Callers must process long vectors in parts
// of a few MB, or they delay the garbage collector.
type Kernels[T Number] struct {
	Add, Min, Max, Mul func(dst, src []T)
	Scale              func(dst []T, by T)      // dst * by
	AddScale           func(dst, src []T, by T) // (src + dst) * by: Add, then Scale

	// Sum adds up srcs in order, and stores the result in all of dsts, in one
	// pass over memory. SumScale multiplies the result by a factor first. There
	// must be at least one of each; they have as many elements as the first of
	// dsts, or more. A dst may be one of srcs.
	Sum      func(dsts, srcs [][]T)
	SumScale func(dsts, srcs [][]T, by T)
}

// A Set holds all kernels in one implementation: Go, AVX2, AVX-512 or NEON.
type Set struct {
	Level string // "go", "avx2", "avx512" or "neon"

	Float32 Kernels[float32]
	Float64 Kernels[float64]
	Int32   Kernels[int32]
	Int64   Kernels[int64]

	Squares32 func(x []float32) float64
	Squares64 func(x []float64) float64

	HalfFromFloat32, BFloat16FromFloat32 func(dst []uint16, src []float32)
	Float32FromHalf, Float32FromBFloat16 func(dst []float32, src []uint16)

	quantiser
	FromPowers func(dst []float32, src []uint8)
	signer

	Stream func(dst, src []byte)
}

// Sets returns the implementations that this processor can run, the best one last.
func Sets() []Set { return append([]Set{plainSet()}, assembly()...) }

var best = func() Set {
	sets := Sets()
	s := sets[len(sets)-1]

	// A ring adds between system calls and encryption, which take far longer. Some processors lower their clock after
	// AVX-512, which costs those more than the wider registers gain.
	if s.Level == "avx512" {
		narrower := sets[len(sets)-2]
		s.Float32.Add, s.Float64.Add = narrower.Float32.Add, narrower.Float64.Add
	}
	return s
}()

// The kernels in use.
var (
	Float32 = best.Float32
	Float64 = best.Float64
	Int32   = best.Int32
	Int64   = best.Int64
)

var (
	// Squares32 and Squares64 return the sum of the squares of x. They compute in float64, in which the
	// square of a float32 neither overflows nor becomes subnormal, which is slow. The order of the
	// additions depends on the implementation.
	Squares32 = best.Squares32
	Squares64 = best.Squares64

	// HalfFromFloat32 rounds float32 to IEEE 754 binary16, to nearest, ties to
	// even. Overflow gives an infinity, and a NaN becomes a quiet NaN.
	// dst and src have the same length.
	HalfFromFloat32 = best.HalfFromFloat32

	// Float32FromHalf is the inverse, which is exact.
	Float32FromHalf = best.Float32FromHalf

	// BFloat16FromFloat32 rounds float32 to its upper half, as HalfFromFloat32.
	BFloat16FromFloat32 = best.BFloat16FromFloat32

	// Float32FromBFloat16 is the inverse, which is exact. A NaN is made quiet, as by
	// Float32FromHalf.
	Float32FromBFloat16 = best.Float32FromBFloat16

	// Quantise writes x as integers from -127 to 127 in units of a scale, rounded to
	// nearest even. Each block of BlockLen elements (the last may be shorter) has its own
	// scale: its greatest magnitude / 127, rounded up to 17 bits. The error is at most half
	// a scale. A block with an infinity or a NaN gets the scale NaN, so that it decodes to
	// NaNs; a block whose magnitudes are all below 2^-119 gets the scale 0.
	// q must have len(x) elements, scales Blocks(len(x)).
	Quantise = best.Quantise

	// Dequantise is dst = q * scale, which is exact. To quantise that again gives the
	// same integers and scales.
	Dequantise = best.Dequantise

	// AreQuantised and AreNibbles validate input: they report whether an encoder could have written it.
	AreQuantised = best.AreQuantised
	AreNibbles   = best.AreNibbles

	// Nibbles is Quantise with integers from -7 to 7, two per byte, in blocks of NibbleLen. dst has
	// half a byte for each element of x, scales NibbleBlocks(len(x)) elements. With chance set it
	// rounds stochastically, without bias; see stride.
	Nibbles = best.Nibbles

	// FromNibbles is the inverse, which is exact.
	FromNibbles = best.FromNibbles

	// Powers rounds each element stochastically, without bias, to an adjacent power of two,
	// and writes its sign and exponent in one byte. Results below 2^-94 become 0; results
	// above 2^31, and NaN, become NaN.
	Powers = best.Powers

	// FromPowers is the inverse, which is exact.
	FromPowers = best.FromPowers

	// Signs writes the sign bits of x, eight in a byte, and for each block of BlockLen two
	// means, of the elements without the bit and of those with it, rounded to 16 bits.
	// With an infinity, a NaN or a mean above 2^119 both means are NaN, and no bit is set.
	Signs = best.Signs

	// FromSigns replaces each sign by its mean.
	FromSigns = best.FromSigns

	// Stream copies len(dst) bytes with non-temporal stores, which bypass the caches.
	// That pays for a destination that is larger than the caches and not read soon by this
	// core, because an ordinary store first reads the line that it overwrites. For data
	// that fits in the caches, copy is faster.
	Stream = best.Stream
)

// Half is HalfFromFloat32 of one number. Unlike a call of that variable it does not allocate.
func Half(f float32) uint16 {
	var h [1]uint16
	halves(h[:], []float32{f})
	return h[0]
}

// FromHalf is the inverse of Half.
func FromHalf(h uint16) float32 { return float(h) }

func plainSet() Set {
	return Set{
		Level:               "go",
		Float32:             plain[float32](),
		Float64:             plain[float64](),
		Int32:               plain[int32](),
		Int64:               plain[int64](),
		Squares32:           squares[float32],
		Squares64:           squares[float64],
		HalfFromFloat32:     halves,
		Float32FromHalf:     floats,
		BFloat16FromFloat32: bfloat16s,
		Float32FromBFloat16: floatsOfBFloat16,
		quantiser:           quantiser{maxima, round, sumBits, dither, dequantise, powers},
		FromPowers:          fromPowers,
		signer:              signer{sumSigns, fromSigns},
		Stream:              func(dst, src []byte) { copy(dst, src[:len(dst)]) },
	}
}

func plain[T Number]() Kernels[T] {
	return Kernels[T]{
		Add: add[T], Min: minimum[T], Max: maximum[T], Mul: mul[T],
		Scale: scale[T], AddScale: addScale[T],
		Sum:      func(dsts, srcs [][]T) { sum(dsts, srcs, 0) },
		SumScale: func(dsts, srcs [][]T, by T) { sumScale(dsts, srcs, by, 0) },
	}
}

// Hash returns the 64-bit XXH3 of b, which is not cryptographic. Its value is the same
// on all platforms and in all versions.
func Hash(b []byte) uint64 { return xxh3.Hash(b) }

package codec

import (
	"unsafe"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// The lossy codecs, which round floats to between 16 bits and one bit per element. Each type defines a
// wire format; the loops are in internal/simd, and codec.go cuts vectors into blocks for them. All
// convert float64 elements to float32 first.

// Half sends floats as IEEE 754 binary16: two bytes, eleven bits of precision.
// Values above 65504 overflow to infinity, and below 2^-14 the spacing is 2^-24.
// Integers are sent raw.
type Half struct{ floats }

// ID returns 1.
func (Half) ID() uint8 { return 1 }

// Name returns "half".
func (Half) Name() string { return "half" }

// Loss returns half a unit in the eleventh bit. Below 2^-14 it is 2^-25.
func (Half) Loss() Loss { return Loss{Own: 0x1p-11} }

// Bound returns two bytes for each element.
func (Half) Bound(_ allreduce.Type, n int) int { return 2 * n }

// AppendTo appends the rounded elements of x to b.
func (Half) AppendTo(b []byte, x allreduce.Vector) []byte {
	return narrow(b, x, simd.HalfFromFloat32)
}

// Decode reads the elements back, exactly.
func (Half) Decode(x allreduce.Vector, b []byte) error {
	return widen("half", x, b, simd.Float32FromHalf)
}

// BF16 sends floats as bfloat16, the upper half of a float32: two bytes, the whole range
// of float32, eight bits of precision. It suits values outside the range of Half.
// Elements are rounded to nearest even.
type BF16 struct{ floats }

// ID returns 4.
func (BF16) ID() uint8 { return 4 }

// Name returns "bf16".
func (BF16) Name() string { return "bf16" }

// Loss returns half a unit in the eighth bit. Below 2^-126 it is 2^-134.
func (BF16) Loss() Loss { return Loss{Own: 0x1p-8} }

// Bound returns two bytes for each element.
func (BF16) Bound(_ allreduce.Type, n int) int { return 2 * n }

// AppendTo appends the rounded elements of x to b.
func (BF16) AppendTo(b []byte, x allreduce.Vector) []byte {
	return narrow(b, x, simd.BFloat16FromFloat32)
}

// Decode reads the elements back, exactly.
func (BF16) Decode(x allreduce.Vector, b []byte) error {
	return widen("bf16", x, b, simd.Float32FromBFloat16)
}

// Int8 sends floats as 8-bit integers times a scale. Each block of 256 elements has its own
// scale, 1/127 of the block's greatest magnitude. That takes a quarter of the bytes of
// float32, plus 1/64 of that for the scales.
//
//	+----------------------+-----------------------+
//	| scales float32 …     | elements int8 …       |   little-endian
//	+----------------------+-----------------------+
//
// The error of an element is at most half a scale. An infinity or NaN turns its whole
// block into NaN, so that an overflow is noticed. Integers are sent raw.
type Int8 struct{ floats }

// ID returns 3.
func (Int8) ID() uint8 { return 3 }

// Name returns "int8".
func (Int8) Name() string { return "int8" }

// Loss returns half a scale, plus a margin for intermediate rounding.
func (Int8) Loss() Loss { return Loss{Block: 0.5 / 127 * (1 + 0x1p-14)} }

var bytes8 = layout{block: simd.BlockLen, head: 1, bits: 8}

// Bound returns a byte for each element and four for each block.
func (Int8) Bound(_ allreduce.Type, n int) int { return bytes8.size(n) }

// AppendTo appends the rounded elements of x to b.
func (Int8) AppendTo(b []byte, x allreduce.Vector) []byte {
	return bytes8.encode(b, x, func(q []byte, scales, x []float32) { simd.Quantise(signed(q), scales, x) })
}

// Decode reads the elements back, exactly.
func (Int8) Decode(x allreduce.Vector, b []byte) error {
	return bytes8.decode("int8", x, b, func(x []float32, q []byte, scales []float32) bool {
		simd.Dequantise(x, signed(q), scales)
		return simd.AreQuantised(x, signed(q), scales)
	})
}

func signed(b []byte) []int8 {
	return unsafe.Slice((*int8)(unsafe.Pointer(unsafe.SliceData(b))), len(b))
}

// Int4 sends floats as integers of four bits, from -7 to 7, in units of a scale: a
// seventh of the greatest magnitude in a block. With the scales that is a seventh of the
// bytes of float32.
//
// A block has 64 elements. In smaller blocks an outlier coarsens fewer elements, but each
// block costs a scale. From 256 to 64 the error of normally distributed values falls by a
// seventh; from 64 to 32 it would fall by a tenth, for half a bit more per element.
//
// Elements are rounded to nearest, by at most half a scale. An infinity or NaN turns its
// whole block into NaN, so that an overflow is noticed.
type Int4 struct{ floats }

// ID returns 5.
func (Int4) ID() uint8 { return 5 }

// Name returns "int4".
func (Int4) Name() string { return "int4" }

// Loss returns half a scale, plus a margin for intermediate rounding.
func (Int4) Loss() Loss { return Loss{Block: 0.5 / 7 * (1 + 0x1p-14)} }

var nibbles = layout{block: simd.NibbleLen, head: 1, bits: 4}

// Bound returns half a byte for each element and four for each block.
func (Int4) Bound(_ allreduce.Type, n int) int { return nibbles.size(n) }

// AppendTo appends the rounded elements of x to b.
func (Int4) AppendTo(b []byte, x allreduce.Vector) []byte {
	return nibbles.encode(b, x, func(q []byte, scales, x []float32) { simd.Nibbles(q, scales, x, false) })
}

// Decode reads the elements back, exactly.
func (Int4) Decode(x allreduce.Vector, b []byte) error {
	return nibbles.decode("int4", x, b, fromNibbles)
}

func fromNibbles(x []float32, q []byte, scales []float32) bool {
	simd.FromNibbles(x, q, scales)
	return simd.AreNibbles(x, q, scales)
}

// Natural sends only the sign and an exponent of each float. It rounds stochastically, and
// without bias, to one of the two adjacent powers of two. That is the natural compression of
// Horváth et al. (2019), with eight bits instead of their nine: results below 2^-94 become 0,
// and results above 2^31 and infinities become NaN. The relative error of an element does not
// depend on the size of its neighbours.
//
// The random numbers are derived from the data, so equal vectors have equal encodings.
type Natural struct{ floats }

// ID returns 6.
func (Natural) ID() uint8 { return 6 }

// Name returns "natural".
func (Natural) Name() string { return "natural" }

// Loss returns a relative error of 1: a value just above a power of two may be doubled.
func (Natural) Loss() Loss { return Loss{Own: 1} }

var powers = layout{block: simd.BlockLen, bits: 8}

// Bound returns a byte for each element.
func (Natural) Bound(_ allreduce.Type, n int) int { return powers.size(n) }

// AppendTo appends the rounded elements of x to b.
func (Natural) AppendTo(b []byte, x allreduce.Vector) []byte {
	return powers.encode(b, x, func(q []byte, _, x []float32) { simd.Powers(q, x) })
}

// Decode reads the elements back, exactly.
func (Natural) Decode(x allreduce.Vector, b []byte) error {
	return powers.decode("natural", x, b, func(x []float32, q []byte, _ []float32) bool {
		simd.FromPowers(x, q)
		return true
	})
}

// OneBit sends the sign of each float, and two means per block of 256: of the positive and of
// the negative elements. That is a 25th of the bytes of float32. Seide et al., 1-Bit SGD (2014),
// compress the columns of a matrix this way. A model learns well with it only with error
// feedback, which package compress adds.
//
// An infinity, a NaN or a mean above 2^119 turns the whole block into NaN, so that an
// overflow is noticed.
type OneBit struct{ floats }

// ID returns 7.
func (OneBit) ID() uint8 { return 7 }

// Name returns "onebit".
func (OneBit) Name() string { return "onebit" }

// Loss returns the greatest magnitude of the block, plus the rounding of a mean.
func (OneBit) Loss() Loss { return Loss{Block: 1 + 0x1p-16} }

var signs = layout{block: simd.BlockLen, head: 2, bits: 1}

// Bound returns a bit for each element and eight bytes for each block.
func (OneBit) Bound(_ allreduce.Type, n int) int { return signs.size(n) }

// AppendTo appends the means and signs of x to b.
func (OneBit) AppendTo(b []byte, x allreduce.Vector) []byte {
	return signs.encode(b, x, simd.Signs)
}

// Decode replaces each sign by its mean.
func (OneBit) Decode(x allreduce.Vector, b []byte) error {
	return signs.decode("onebit", x, b, func(x []float32, q []byte, means []float32) bool {
		simd.FromSigns(x, q, means)
		return simd.AreSigns(q, means)
	})
}

// QSGD has the format of Int4, but rounds stochastically and without bias, so the errors of
// many similar gradients cancel. The error of a single element is larger than with Int4.
//
// The method is that of Alistarh et al., QSGD (2017), with seven levels and the maximum norm.
// The random numbers are derived from the data, so equal vectors have equal encodings.
type QSGD struct{ floats }

// ID returns 8.
func (QSGD) ID() uint8 { return 8 }

// Name returns "qsgd".
func (QSGD) Name() string { return "qsgd" }

// Loss returns one scale, plus a margin for intermediate rounding.
func (QSGD) Loss() Loss { return Loss{Block: 1. / 7 * (1 + 0x1p-14)} }

// Bound returns half a byte for each element and four for each block.
func (QSGD) Bound(_ allreduce.Type, n int) int { return nibbles.size(n) }

// AppendTo appends the rounded elements of x to b.
func (QSGD) AppendTo(b []byte, x allreduce.Vector) []byte {
	return nibbles.encode(b, x, func(q []byte, scales, x []float32) { simd.Nibbles(q, scales, x, true) })
}

// Decode reads the elements back, exactly.
func (QSGD) Decode(x allreduce.Vector, b []byte) error {
	return nibbles.decode("qsgd", x, b, fromNibbles)
}

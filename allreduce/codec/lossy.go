package codec

import (
	"unsafe"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// This file has the codecs that round floats, from 16 bits an element down to one. Their loops are
// in internal/simd; codec.go cuts vectors into blocks for them.

// Half sends floats as IEEE 754 binary16: two bytes, eleven bits of precision,
// nothing above 65504 (that becomes an infinity) and steps of 2^-24 below 2^-14.
// Integers go raw.
type Half struct{ floats }

// ID returns 1.
func (Half) ID() uint8 { return 1 }

// Name returns "half".
func (Half) Name() string { return "half" }

// Loss returns half a unit in the eleventh bit. Below 2^-14 it is 2^-25.
func (Half) Loss() Loss { return Loss{Own: 0x1p-11} }

// Bound returns two bytes for each element.
func (Half) Bound(_ allreduce.Type, n int) int { return 2 * n }

// AppendTo rounds the elements of x, those of a float64 by way of float32.
func (Half) AppendTo(b []byte, x allreduce.Vector) []byte {
	return narrow(b, x, simd.HalfFromFloat32)
}

// Decode reads the elements back, exactly.
func (Half) Decode(x allreduce.Vector, b []byte) error {
	return widen("half", x, b, simd.Float32FromHalf)
}

// BF16 sends floats as bfloat16, the upper half of a float32: two bytes, the whole range
// of float32, eight bits of precision. It suits numbers that Half has no place for.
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

// AppendTo rounds the elements of x, those of a float64 by way of float32.
func (BF16) AppendTo(b []byte, x allreduce.Vector) []byte {
	return narrow(b, x, simd.BFloat16FromFloat32)
}

// Decode reads the elements back, exactly.
func (BF16) Decode(x allreduce.Vector, b []byte) error {
	return widen("bf16", x, b, simd.Float32FromBFloat16)
}

// Int8 sends floats as integers of eight bits, in units of a scale that up to 256 of
// them share: a 127th of the greatest magnitude among them. That is a quarter of the
// bytes of float32, and a 64th more for the scales.
//
//	+----------------------+-----------------------+
//	| scales float32 …     | elements int8 …       |   little-endian
//	+----------------------+-----------------------+
//
// An element is rounded by at most half a scale. Where one is an infinity or NaN all
// of its block become NaN, so that an overflow is seen. Integers go raw.
type Int8 struct{ floats }

// ID returns 3.
func (Int8) ID() uint8 { return 3 }

// Name returns "int8".
func (Int8) Name() string { return "int8" }

// Loss returns half a scale, and a little for what is rounded on the way to it.
func (Int8) Loss() Loss { return Loss{Block: 0.5 / 127 * (1 + 0x1p-14)} }

var bytes8 = layout{block: simd.BlockLen, head: 1, bits: 8}

// Bound returns a byte for each element and four for each block.
func (Int8) Bound(_ allreduce.Type, n int) int { return bytes8.size(n) }

// AppendTo rounds the elements of x, those of a float64 by way of float32.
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
// A block has 64 elements. The fewer there are, the less often a great one makes the
// steps of small ones coarse, but each block costs another scale. From 256 to 64 the
// error of normally distributed numbers falls by a seventh, from 64 to 32 by a tenth,
// and that would cost half a bit for each element.
//
// An element is rounded, to nearest, by at most half a scale. Where one is an infinity or
// NaN all of its block become NaN, so that an overflow is seen.
type Int4 struct{ floats }

// ID returns 5.
func (Int4) ID() uint8 { return 5 }

// Name returns "int4".
func (Int4) Name() string { return "int4" }

// Loss returns half a scale, and a little for what is rounded on the way to it.
func (Int4) Loss() Loss { return Loss{Block: 0.5 / 7 * (1 + 0x1p-14)} }

var nibbles = layout{block: simd.NibbleLen, head: 1, bits: 4}

// Bound returns half a byte for each element and four for each block.
func (Int4) Bound(_ allreduce.Type, n int) int { return nibbles.size(n) }

// AppendTo rounds the elements of x, those of a float64 by way of float32.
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

// Natural sends of each float its sign and an exponent: one of the two powers of two
// beside it, by chance, so that on average it is what it was. That is the natural
// compression of Horváth et al. (2019), who send nine bits. Here it is a byte: nothing is
// less than 2^-94 but 0, and what would be more than 2^31 becomes NaN, as does an
// infinity. Small elements beside great ones lose no more than those.
//
// The chance follows from the numbers alone: equal vectors are encoded alike.
type Natural struct{ floats }

// ID returns 6.
func (Natural) ID() uint8 { return 6 }

// Name returns "natural".
func (Natural) Name() string { return "natural" }

// Loss returns the element itself: just above a power of two it may be doubled.
func (Natural) Loss() Loss { return Loss{Own: 1} }

var powers = layout{block: simd.BlockLen, bits: 8}

// Bound returns a byte for each element.
func (Natural) Bound(_ allreduce.Type, n int) int { return powers.size(n) }

// AppendTo rounds the elements of x, those of a float64 by way of float32.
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

// OneBit sends the sign of each float, and for each block of 256 two means: of the
// elements without a minus, and of those with one. That is a 25th of the bytes of float32.
// It is how Seide et al., 1-Bit SGD (2014), compress the columns of a matrix; they add what
// is lost to the next gradient, and without that a model does not learn well.
//
// Where an element is an infinity or NaN, or a mean above 2^119, all of the block become
// NaN, so that an overflow is seen.
type OneBit struct{ floats }

// ID returns 7.
func (OneBit) ID() uint8 { return 7 }

// Name returns "onebit".
func (OneBit) Name() string { return "onebit" }

// Loss returns the greatest magnitude of the block, and what a mean is rounded by.
func (OneBit) Loss() Loss { return Loss{Block: 1 + 0x1p-16} }

var signs = layout{block: simd.BlockLen, head: 2, bits: 1}

// Bound returns a bit for each element and eight bytes for each block.
func (OneBit) Bound(_ allreduce.Type, n int) int { return signs.size(n) }

// AppendTo finds the signs and means of x, those of a float64 by way of float32.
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

// QSGD sends floats as Int4 does, but rounds each up or down by chance, so that on average
// it is what it was: what is lost of many gradients in the same direction does not add up.
// Each single one is further off than with Int4.
//
// The method is that of Alistarh et al., QSGD (2017), with seven levels and the greatest
// magnitude for the norm. The chance follows from the numbers alone: equal vectors are
// encoded alike.
type QSGD struct{ floats }

// ID returns 8.
func (QSGD) ID() uint8 { return 8 }

// Name returns "qsgd".
func (QSGD) Name() string { return "qsgd" }

// Loss returns a scale, and a little for what is rounded on the way to it.
func (QSGD) Loss() Loss { return Loss{Block: 1. / 7 * (1 + 0x1p-14)} }

// Bound returns half a byte for each element and four for each block.
func (QSGD) Bound(_ allreduce.Type, n int) int { return nibbles.size(n) }

// AppendTo rounds the elements of x, those of a float64 by way of float32.
func (QSGD) AppendTo(b []byte, x allreduce.Vector) []byte {
	return nibbles.encode(b, x, func(q []byte, scales, x []float32) { simd.Nibbles(q, scales, x, true) })
}

// Decode reads the elements back, exactly.
func (QSGD) Decode(x allreduce.Vector, b []byte) error {
	return nibbles.decode("qsgd", x, b, fromNibbles)
}

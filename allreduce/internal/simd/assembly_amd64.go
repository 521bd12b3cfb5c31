//go:build !noasm

package simd

import (
	"unsafe"

	"golang.org/x/sys/cpu"
)

// assembly returns the kernels for AVX2 and AVX-512, as far as the processor and the operating
// system support them. Their loops are in kernels_amd64.s.
func assembly() []Set {
	x := cpu.X86
	var sets []Set
	if x.HasAVX2 && x.HasF16C {
		sets = append(sets, avx2())
	}
	if x.HasAVX2 && x.HasAVX512F && x.HasAVX512BW && x.HasAVX512DQ && x.HasAVX512VL {
		sets = append(sets, avx512())
	}
	return sets
}

func avx2() Set {
	// Vectors have 32 bytes. AVX2 cannot multiply int64.
	i64 := plain[int64]()
	i64.Add = pairs(4, addInt64AVX2, i64.Add)
	i64.Min = pairs(4, minInt64AVX2, i64.Min)
	i64.Max = pairs(4, maxInt64AVX2, i64.Max)
	i64.Sum = sums(4, sumInt64AVX2)
	return Set{
		Level: "avx2",
		Float32: loops[float32]{
			8, addFloat32AVX2, minFloat32AVX2, maxFloat32AVX2, mulFloat32AVX2,
			scaleFloat32AVX2, addScaleFloat32AVX2, sumFloat32AVX2, sumScaleFloat32AVX2,
		}.kernels(),
		Float64: loops[float64]{
			4, addFloat64AVX2, minFloat64AVX2, maxFloat64AVX2, mulFloat64AVX2,
			scaleFloat64AVX2, addScaleFloat64AVX2, sumFloat64AVX2, sumScaleFloat64AVX2,
		}.kernels(),
		Int32: loops[int32]{
			8, addInt32AVX2, minInt32AVX2, maxInt32AVX2, mulInt32AVX2,
			scaleInt32AVX2, addScaleInt32AVX2, sumInt32AVX2, sumScaleInt32AVX2,
		}.kernels(),
		Int64:               i64,
		Squares32:           squaring(4, squaresFloat32AVX2),
		Squares64:           squaring(4, squaresFloat64AVX2),
		HalfFromFloat32:     conversion(8, halfFromFloat32AVX2, halves),
		Float32FromHalf:     conversion(8, float32FromHalfAVX2, floats),
		BFloat16FromFloat32: conversion(8, bfloat16FromFloat32AVX2, bfloat16s),
		Float32FromBFloat16: conversion(8, float32FromBfloat16AVX2, floatsOfBFloat16),
		quantiser: quantiser{
			folding(maxAbsAVX2, maxima), rounding(quantiseAVX2), folding(sumBitsAVX2, sumBits), dithering(ditherAVX2),
			dequantising(dequantiseAVX2), raising(powersAVX2),
		},
		FromPowers: conversion(8, fromPowersAVX2, fromPowers),
		signer:     signer{signing(signsAVX2), filling(fromSignsAVX2)},
		Stream:     streaming(streamAVX2),
	}
}

func avx512() Set {
	// Vectors of 64 bytes.
	return Set{
		Level: "avx512",
		Float32: loops[float32]{
			16, addFloat32AVX512, minFloat32AVX512, maxFloat32AVX512, mulFloat32AVX512,
			scaleFloat32AVX512, addScaleFloat32AVX512, sumFloat32AVX512, sumScaleFloat32AVX512,
		}.kernels(),
		Float64: loops[float64]{
			8, addFloat64AVX512, minFloat64AVX512, maxFloat64AVX512, mulFloat64AVX512,
			scaleFloat64AVX512, addScaleFloat64AVX512, sumFloat64AVX512, sumScaleFloat64AVX512,
		}.kernels(),
		Int32: loops[int32]{
			16, addInt32AVX512, minInt32AVX512, maxInt32AVX512, mulInt32AVX512,
			scaleInt32AVX512, addScaleInt32AVX512, sumInt32AVX512, sumScaleInt32AVX512,
		}.kernels(),
		Int64: loops[int64]{
			8, addInt64AVX512, minInt64AVX512, maxInt64AVX512, mulInt64AVX512,
			scaleInt64AVX512, addScaleInt64AVX512, sumInt64AVX512, sumScaleInt64AVX512,
		}.kernels(),
		Squares32:           squaring(8, squaresFloat32AVX512),
		Squares64:           squaring(8, squaresFloat64AVX512),
		HalfFromFloat32:     conversion(16, halfFromFloat32AVX512, halves),
		Float32FromHalf:     conversion(16, float32FromHalfAVX512, floats),
		BFloat16FromFloat32: conversion(16, bfloat16FromFloat32AVX512, bfloat16s),
		Float32FromBFloat16: conversion(16, float32FromBfloat16AVX512, floatsOfBFloat16),
		quantiser: quantiser{
			folding(maxAbsAVX512, maxima), rounding(quantiseAVX512), folding(sumBitsAVX512, sumBits), dithering(ditherAVX512),
			dequantising(dequantiseAVX512), raising(powersAVX512),
		},
		FromPowers: conversion(16, fromPowersAVX512, fromPowers),
		signer:     signer{signing(signsAVX512), filling(fromSignsAVX512)},
		Stream:     streaming(streamAVX512),
	}
}

// These wrappers, like those of assembly.go, pass the tail of a slice to the Go version.

func dithering(whole func(q *int8, x, by *float32, from *uint32, blocks, n int)) func(q []int8, x, by []float32, from []uint32, n int) {
	return func(q []int8, x, by []float32, from []uint32, n int) {
		q = q[:len(x)]
		b := len(x) / n
		if b > 0 {
			whole(&q[0], &x[0], &by[:b][0], &from[:b][0], b, n)
		}
		dither(q[b*n:], x[b*n:], by[b:], from[b:], n)
	}
}

func raising(whole func(dst *uint8, x *float32, from *uint32, blocks, n int)) func(dst []uint8, x []float32, from []uint32, n int) {
	return func(dst []uint8, x []float32, from []uint32, n int) {
		dst = dst[:len(x)]
		b := len(x) / n
		if b > 0 {
			whole(&dst[0], &x[0], &from[:b][0], b, n)
		}
		powers(dst[b*n:], x[b*n:], from[b:], n)
	}
}

func signing(whole func(signs *uint8, sums, x *float32, blocks, n int)) func(signs []byte, sums, x []float32) {
	return func(signs []byte, sums, x []float32) {
		b := len(x) / BlockLen
		if b > 0 {
			whole(&signs[:b*BlockLen/8][0], &sums[:signSums*b][0], &x[0], b, BlockLen)
		}
		sumSigns(signs[b*BlockLen/8:], sums[signSums*b:], x[b*BlockLen:])
	}
}

func filling(whole func(dst *float32, signs *uint8, means *float32, blocks, n int)) func(dst []float32, signs []byte, means []float32) {
	return func(dst []float32, signs []byte, means []float32) {
		b := len(dst) / BlockLen
		if b > 0 {
			whole(&dst[0], &signs[:b*BlockLen/8][0], &means[:2*b][0], b, BlockLen)
		}
		fromSigns(dst[b*BlockLen:], signs[b*BlockLen/8:], means[2*b:])
	}
}

// lineBytes is the size of a cache line, and of the largest vector.
const lineBytes = 64

// streaming copies the unaligned head and tail with an ordinary copy, because
// non-temporal stores need whole cache lines.
func streaming(whole func(dst, src *byte, n int)) func(dst, src []byte) {
	return func(dst, src []byte) {
		src = src[:len(dst)]
		if len(dst) >= 2*lineBytes {
			head := int(-uintptr(unsafe.Pointer(&dst[0])) % lineBytes)
			copy(dst[:head], src)
			n := (len(dst) - head) &^ (lineBytes - 1)
			whole(&dst[head], &src[head], n)
			dst, src = dst[head+n:], src[head+n:]
		}
		copy(dst, src)
	}
}

// Claim prefetches b for writing: the processor takes the cache lines back from other
// cores in the background. It does not change b.
func Claim(b []byte) {
	if len(b) > 0 {
		claim(&b[0], len(b))
	}
}

//go:noescape
func claim(p *byte, n int)

// Overwrite copies len(dst) bytes with an instruction that does not first fetch the
// destination's cache lines from another core. That is faster than copy between cores
// that share no cache, and no faster within one core's caches.
func Overwrite(dst, src []byte) {
	if len(dst) > 0 {
		overwrite(&dst[0], &src[:len(dst)][0], len(dst))
	}
}

//go:noescape
func overwrite(dst, src *byte, n int)

// Prefetch begins to load both ends of some rows of a table into the cache, all at once.
func Prefetch(table []byte, rows []int, rowBytes int) {
	if len(table) > 0 && len(rows) > 0 {
		prefetch(&table[0], &rows[0], len(rows), rowBytes)
	}
}

//go:noescape
func prefetch(table *byte, rows *int, n, rowBytes int)

//go:build !noasm

package simd

import "unsafe"

// assembly returns the kernels for NEON, which every arm64 processor has. Their loops are in kernels_arm64.s. The
// kernels for integers, for stochastic rounding, for powers and signs, and Stream remain those in Go.
func assembly() []Set {
	s := plainSet()
	s.Level = "neon"

	s.Float32 = loops32.kernels()
	s.Float64 = loops64.kernels()
	s.Squares32 = squaringInLanes(laneSquaresF32)
	s.Squares64 = squaringInLanes(laneSquaresF64)

	const lanes = 16
	s.HalfFromFloat32 = conversion(lanes, toHalfF32, halves)
	s.Float32FromHalf = conversion(lanes, fromHalfF32, floats)
	s.BFloat16FromFloat32 = conversion(lanes, toBFloat16F32, bfloat16s)
	s.Float32FromBFloat16 = conversion(lanes, fromBFloat16F32, floatsOfBFloat16)

	s.maxima = folding(maxAbsF32, maxima)
	s.round = rounding(quantiseF32)
	s.dequantise = dequantising(dequantiseF32)
	return []Set{s}
}

// squaringInLanes is squaring for a loop that returns the sum of each lane.
func squaringInLanes[T float32 | float64](whole func(x []T) [8]float64) func(x []T) float64 {
	return squaring(8, func(x *T, n int) (total float64) {
		for _, sum := range whole(unsafe.Slice(x, n)) {
			total += sum
		}
		return total
	})
}

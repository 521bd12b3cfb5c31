//go:build !noasm

//lint:file-ignore U1000 the assembly reads the constants at the end

package solver

import (
	"math"
	"slices"

	"golang.org/x/sys/cpu"
)

// AVX2 versions of the optimizer loops of kernel.go, chosen at startup if the CPU has AVX2.
// The assembly handles the leading multiple of 8 elements, and the Go kernel the rest. Both do the
// same operations in the same order, so their results are bit-identical.
//
// The assembly stands once, in the .h files. float32_amd64.s and float64_amd64.s define its macros for each type.

var (
	kernels32 = fastest(peaksF32, kernels[float32]{
		sgd: sgdF32, momentum: momentumF32, nesterov: nesterovF32, rmsprop: rmspropF32, adam: adamF32, lamb: lambF32, lanes: squaresF32,
	})
	kernels64 = fastest(peaksF64, kernels[float64]{
		sgd: sgdF64, momentum: momentumF64, nesterov: nesterovF64, rmsprop: rmspropF64, adam: adamF64, lamb: lambF64, lanes: squaresF64,
	})
)

func fastest[T float](peaks func(x []T) [lanes]T, asm kernels[T]) kernels[T] {
	if !cpu.X86.HasAVX2 {
		return plain[T]()
	}

	return kernels[T]{
		sgd: func(w, g []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.sgd(w[:n], g[:n], c)
			}
			sgd(w[n:], g[n:], c)
		},
		momentum: func(w, g, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.momentum(w[:n], g[:n], v[:n], c)
			}
			momentum(w[n:], g[n:], v[n:], c)
		},
		nesterov: func(w, g, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.nesterov(w[:n], g[:n], v[:n], c)
			}
			nesterov(w[n:], g[n:], v[n:], c)
		},
		rmsprop: func(w, g, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.rmsprop(w[:n], g[:n], v[:n], c)
			}
			rmsprop(w[n:], g[n:], v[n:], c)
		},
		adam: func(w, g, m, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.adam(w[:n], g[:n], m[:n], v[:n], c)
			}
			adam(w[n:], g[n:], m[n:], v[n:], c)
		},
		lamb: func(u, w, g, m, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.lamb(u[:n], w[:n], g[:n], m[:n], v[:n], c)
			}
			lamb(u[n:], w[n:], g[n:], m[n:], v[n:], c)
		},
		peak: func(x []T) uint64 {
			var most [lanes]T
			n := len(x) &^ 7
			if n > 0 {
				most = peaks(x[:n])
			}
			return max(peak(most[:]), peak(x[n:]))
		},
		lanes: func(x []T) [lanes]float64 {
			if len(x) == 0 {
				return [lanes]float64{}
			}
			return asm.lanes(x)
		},
	}
}

//go:noescape
func sgdF32(w, grad []float32, c coef[float32])

//go:noescape
func sgdF64(w, grad []float64, c coef[float64])

//go:noescape
func momentumF32(w, grad, v []float32, c coef[float32])

//go:noescape
func momentumF64(w, grad, v []float64, c coef[float64])

//go:noescape
func nesterovF32(w, grad, v []float32, c coef[float32])

//go:noescape
func nesterovF64(w, grad, v []float64, c coef[float64])

//go:noescape
func rmspropF32(w, grad, v []float32, c coef[float32])

//go:noescape
func rmspropF64(w, grad, v []float64, c coef[float64])

//go:noescape
func adamF32(w, grad, m, v []float32, c coef[float32])

//go:noescape
func adamF64(w, grad, m, v []float64, c coef[float64])

//go:noescape
func lambF32(u, w, grad, m, v []float32, c coef[float32])

//go:noescape
func lambF64(u, w, grad, m, v []float64, c coef[float64])

//go:noescape
func squaresF32(x []float32) [lanes]float64

//go:noescape
func squaresF64(x []float64) [lanes]float64

//go:noescape
func peaksF32(x []float32) [lanes]float32

//go:noescape
func peaksF64(x []float64) [lanes]float64

// The assembly knows these vectors as NO_SIGN: all bits but the signs.
var (
	noSign32 = [8]uint32(slices.Repeat([]uint32{math.MaxInt32}, 8))
	noSign64 = [4]uint64(slices.Repeat([]uint64{math.MaxInt64}, 4))
)

//go:build !noasm

package solver

import "golang.org/x/sys/cpu"

// AVX2 versions of the loops of native.go, which speed up Gorgonia's own solvers. The
// assembly handles the leading multiple of 8 elements, and the Go kernel the rest.

var (
	native32 = fastestNative(nativeKernels[float32]{nativeSGDF32, nativeMomentumF32, nativeRMSPropF32, nativeAdamF32})
	native64 = fastestNative(nativeKernels[float64]{nativeSGDF64, nativeMomentumF64, nativeRMSPropF64, nativeAdamF64})
)

func fastestNative[T float](asm nativeKernels[T]) nativeKernels[T] {
	if !cpu.X86.HasAVX2 {
		return plainNative[T]()
	}

	return nativeKernels[T]{
		sgd: func(w, g []T, c *nativeCoef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.sgd(w[:n], g[:n], c)
			}
			nativeSGD(w[n:], g[n:], c)
		},
		momentum: func(w, g, v []T, c *nativeCoef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.momentum(w[:n], g[:n], v[:n], c)
			}
			nativeMomentum(w[n:], g[n:], v[n:], c)
		},
		rmsprop: func(w, g, v []T, c *nativeCoef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.rmsprop(w[:n], g[:n], v[:n], c)
			}
			nativeRMSProp(w[n:], g[n:], v[n:], c)
		},
		adam: func(w, g, m, v []T, c *nativeCoef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.adam(w[:n], g[:n], m[:n], v[:n], c)
			}
			nativeAdam(w[n:], g[n:], m[n:], v[n:], c)
		},
	}
}

//go:noescape
func nativeSGDF32(w, grad []float32, c *nativeCoef[float32])

//go:noescape
func nativeSGDF64(w, grad []float64, c *nativeCoef[float64])

//go:noescape
func nativeMomentumF32(w, grad, v []float32, c *nativeCoef[float32])

//go:noescape
func nativeMomentumF64(w, grad, v []float64, c *nativeCoef[float64])

//go:noescape
func nativeRMSPropF32(w, grad, v []float32, c *nativeCoef[float32])

//go:noescape
func nativeRMSPropF64(w, grad, v []float64, c *nativeCoef[float64])

//go:noescape
func nativeAdamF32(w, grad, m, v []float32, c *nativeCoef[float32])

//go:noescape
func nativeAdamF64(w, grad, m, v []float64, c *nativeCoef[float64])

//go:build (amd64 || arm64) && !noasm

package solver

import (
	"runtime"

	"golang.org/x/sys/cpu"

	loops "github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// An assembly has the loops that cmd/internal/kernelgen writes for one element type, with AVX2 or NEON. They take a
// positive multiple of 8 elements, and check no bounds. The Go kernels handle the rest. Both do the same operations in
// the same order, so their results are bit-identical.
type assembly[T float] struct {
	own    kernels[T]          // without peak
	native [2]nativeKernels[T] // by nativeCoef.regular

	// peaks returns the largest magnitude in each lane.
	peaks func(x []T) [lanes]T

	// wide has the same for AVX-512, or is nil.
	wide *assembly[T]
}

// Every arm64 processor has NEON.
var hasAssembly = runtime.GOARCH == "arm64" || cpu.X86.HasAVX2

var (
	kernels32 = assembly32.best().kernels()
	native32  = assembly32.best().nativeKernels()
	kernels64 = assembly64.best().kernels()
	native64  = assembly64.best().nativeKernels()
)

func (asm *assembly[T]) best() *assembly[T] {
	if loops.HasAVX512 {
		return asm.wide
	}
	return asm
}

func (asm *assembly[T]) kernels() kernels[T] {
	if !hasAssembly {
		return plain[T]()
	}

	return kernels[T]{
		sgd: func(w, g []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.own.sgd(w[:n], g[:n], c)
			}
			sgd(w[n:], g[n:], c)
		},
		momentum: func(w, g, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.own.momentum(w[:n], g[:n], v[:n], c)
			}
			momentum(w[n:], g[n:], v[n:], c)
		},
		nesterov: func(w, g, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.own.nesterov(w[:n], g[:n], v[:n], c)
			}
			nesterov(w[n:], g[n:], v[n:], c)
		},
		rmsprop: func(w, g, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.own.rmsprop(w[:n], g[:n], v[:n], c)
			}
			rmsprop(w[n:], g[n:], v[n:], c)
		},
		adam: func(w, g, m, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.own.adam(w[:n], g[:n], m[:n], v[:n], c)
			}
			adam(w[n:], g[n:], m[n:], v[n:], c)
		},
		lamb: func(u, w, g, m, v []T, c coef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.own.lamb(u[:n], w[:n], g[:n], m[:n], v[:n], c)
			}
			lamb(u[n:], w[n:], g[n:], m[n:], v[n:], c)
		},
		peak: func(x []T) uint64 {
			var most [lanes]T
			n := len(x) &^ 7
			if n > 0 {
				most = asm.peaks(x[:n])
			}
			return max(peak(most[:]), peak(x[n:]))
		},
		lanes: func(x []T) [lanes]float64 {
			if len(x) == 0 {
				return [lanes]float64{}
			}
			return asm.own.lanes(x)
		},
	}
}

func (asm *assembly[T]) nativeKernels() nativeKernels[T] {
	if !hasAssembly {
		return plainNative[T]()
	}

	return nativeKernels[T]{
		sgd: func(w, g []T, c *nativeCoef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.native[c.regular].sgd(w[:n], g[:n], c)
			}
			nativeSGD(w[n:], g[n:], c)
		},
		momentum: func(w, g, v []T, c *nativeCoef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.native[c.regular].momentum(w[:n], g[:n], v[:n], c)
			}
			nativeMomentum(w[n:], g[n:], v[n:], c)
		},
		rmsprop: func(w, g, v []T, c *nativeCoef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.native[c.regular].rmsprop(w[:n], g[:n], v[:n], c)
			}
			nativeRMSProp(w[n:], g[n:], v[n:], c)
		},
		adam: func(w, g, m, v []T, c *nativeCoef[T]) {
			n := len(w) &^ 7
			if n > 0 {
				asm.native[c.regular].adam(w[:n], g[:n], m[:n], v[:n], c)
			}
			nativeAdam(w[n:], g[n:], m[n:], v[n:], c)
		},
	}
}

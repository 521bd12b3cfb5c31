//go:build !noasm

package solver

import "golang.org/x/sys/cpu"

// AVX2 versions of the float32 loops of native.go, which speed up Gorgonia's own solvers. The
// assembly handles the leading multiple of 8 elements, and the Go kernel the rest.

var native32 = fastestNative32()

func fastestNative32() nativeKernels[float32] {
	if !cpu.X86.HasAVX2 {
		return plainNative[float32]()
	}
	return nativeKernels[float32]{nativeSGD32, nativeMomentum32, nativeRMSProp32, nativeAdam32}
}

func nativeSGD32(w, g []float32, c *nativeCoef[float32]) {
	n, g := len(w)&^7, g[:len(w)]
	if n > 0 {
		nativeSGDAVX2(&w[0], &g[0], n, c)
	}
	nativeSGD(w[n:], g[n:], c)
}

func nativeMomentum32(w, g, v []float32, c *nativeCoef[float32]) {
	n, g, v := len(w)&^7, g[:len(w)], v[:len(w)]
	if n > 0 {
		nativeMomentumAVX2(&w[0], &g[0], &v[0], n, c)
	}
	nativeMomentum(w[n:], g[n:], v[n:], c)
}

func nativeRMSProp32(w, g, v []float32, c *nativeCoef[float32]) {
	n, g, v := len(w)&^7, g[:len(w)], v[:len(w)]
	if n > 0 {
		nativeRMSPropAVX2(&w[0], &g[0], &v[0], n, c)
	}
	nativeRMSProp(w[n:], g[n:], v[n:], c)
}

func nativeAdam32(w, g, m, v []float32, c *nativeCoef[float32]) {
	n, g, m, v := len(w)&^7, g[:len(w)], m[:len(w)], v[:len(w)]
	if n > 0 {
		nativeAdamAVX2(&w[0], &g[0], &m[0], &v[0], n, c)
	}
	nativeAdam(w[n:], g[n:], m[n:], v[n:], c)
}

//go:noescape
func nativeSGDAVX2(w, grad *float32, n int, c *nativeCoef[float32])

//go:noescape
func nativeMomentumAVX2(w, grad, v *float32, n int, c *nativeCoef[float32])

//go:noescape
func nativeRMSPropAVX2(w, grad, v *float32, n int, c *nativeCoef[float32])

//go:noescape
func nativeAdamAVX2(w, grad, m, v *float32, n int, c *nativeCoef[float32])

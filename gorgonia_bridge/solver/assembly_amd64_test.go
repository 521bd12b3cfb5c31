//go:build !noasm

package solver

import "testing"

// The other tests take the loops for AVX-512 where these can run.
func TestLoopsForAVX2(t *testing.T) {
	own32, native32 := assembly32.kernels(), assembly32.nativeKernels()
	own64, native64 := assembly64.kernels(), assembly64.nativeKernels()
	testKernelsAreTwins(t, &own32)
	testKernelsAreTwins(t, &own64)
	testNativeKernels(t, &native32)
	testNativeKernels(t, &native64)
}

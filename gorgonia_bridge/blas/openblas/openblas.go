// Package openblas multiplies matrices with OpenBLAS, through cgo. It is useful for
// float64, and on processors that package blas has no assembly for. It needs cgo,
// the build tag openblas, and the library (Debian: libopenblas-dev):
//
//	CGO_ENABLED=1 go build -tags openblas
//
// In any other build Implementation behaves as that of package blas, so a program can
// use it unconditionally. OPENBLAS_NUM_THREADS sets the threads. The last bits of a product
// depend on their number and on the processor; peers still end with the same
// bits, because they apply the same averages.
package openblas

import "github.com/ringrun/ringrun/gorgonia_bridge/blas"

// Implementation is for gorgonia.Use: a BLAS with the Sgemm and Dgemm of OpenBLAS.
type Implementation struct{ blas.Implementation }

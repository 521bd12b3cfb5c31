// Package openblas multiplies matrices with OpenBLAS, through cgo. It is useful on CPUs
// for which package blas has no assembly. Install [Implementation] at the start of the program:
//
//	gorgonia.Use(openblas.Implementation{})
//
// The build needs cgo, the build tag openblas, and the library (on Debian, libopenblas-dev):
//
//	CGO_ENABLED=1 go build -tags openblas
//
// In any other build, Implementation behaves like [blas.Implementation], so a program can use it
// unconditionally.
//
// The environment variable OPENBLAS_NUM_THREADS sets the number of threads. The last bits of a product
// depend on that number and on the CPU. Peers still end with bit-identical weights, because they apply the
// same averaged gradients.
package openblas

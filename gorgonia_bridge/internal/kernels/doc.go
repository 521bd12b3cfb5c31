// Package kernels has the loops and the matrix product on which the fast ops of Gorgonia are built. They work on slices of float32
// or float64, and know nothing of tensors. [Loops32] and [Loops64] have the best ones for this processor.
//
// The matrix product is blocked as in Goto and van de Geijn, "Anatomy of High-Performance Matrix
// Multiplication" (2008). The kernels for AVX2, AVX-512 and NEON sum in the same order for any number of
// threads, so their products are bit-identical. On other CPUs, and with the build tag noasm, plain Go is
// used, and the last bits of its results can differ.
package kernels

// The source files:
//
//	kernel.go    the innermost loops, with elements.go, in Go and (assembly.go) in assembly, which cmd/internal/kernelgen writes
//	loops.go     Loops; power.go, reduce.go, channels.go and permute.go have the loops that are built from the innermost ones
//	product.go   the matrix product, with pack.go and dots.go
//	threads.go   the division of products and other loops among threads
//	stream.go    stores past the cache

// Package blas makes Gorgonia's float32 and float64 networks several times as fast on amd64 and arm64, without cgo.
//
// Install [Implementation] first, for matrix products. Then give [Engine] to the tape machine, for
// transposes, comparisons and sums:
//
//	gorgonia.Use(blas.Implementation{})
//	vm := gorgonia.NewTapeMachine(g, gorgonia.WithEngine(blas.Engine{}))
//
// A program that uses Bridge.VM of package gorgonia_bridge needs only the first line: that option installs
// the engine and applies [Refit].
//
// [Conv2d] and [MaxPool2D] replace Gorgonia's functions of the same names, and [AddRectify] replaces
// BroadcastAdd followed by Rectify.
//
// The matrix product is blocked as in Goto and van de Geijn, "Anatomy of High-Performance Matrix
// Multiplication" (2008). The kernels for AVX2, AVX-512 and NEON sum in the same order for any number of
// threads, so their products are bit-identical. On other CPUs, and with the build tag noasm, plain Go is
// used, and the last bits of its results can differ. The NEON kernels have been tested only under emulation.
package blas

// The source files:
//
//	engine.go    Engine, and the permutation of axes; engine_solvers.go has its operations for solvers
//	product.go   Sgemm and Dgemm, with pack.go and dots.go
//	threads.go   the division of products and other loops among threads
//	kernel.go    the innermost loops, with elements.go, in Go and (assembly.go) in assembly
//	conv.go      Conv2d; pool.go and rectify.go have the other ops
//	tape.go      Refit, which replaces ops in the program of a tape machine by fast ones (fastop.go);
//	             match.go finds convolutions and broadcasts, terms.go merges sums of gradients, views.go copies views,
//	             and sequence.go and unlock.go cut the machine's own cost
//	program.go   Compile, which does the same for a list of nodes, without a machine
//	reach.go     which results the user can reach; reuse.go decides which of those keep their memory, buffers.go has
//	             the memory of the others, and garbage.go keeps the heap small
//	chain.go     ops that run together in blocks; parts.go cuts an op, schedule.go finds the members of a chain,
//	             link.go builds it, and stream.go stores its results past the cache
//	compute.go   the choice of the fast version of an op; these are in arithmetic.go, power.go, reduce.go, softmax.go,
//	             linear.go, slice.go, batchnorm.go (with channels.go), sparsemax.go, upsample.go, random.go
//	             and rows.go

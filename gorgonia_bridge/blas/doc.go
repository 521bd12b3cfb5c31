// Package blas makes Gorgonia's float32 and float64 networks several times as fast on amd64 and arm64, without cgo.
//
// Install [Implementation] first, for matrix products. Then give [Engine] to the tape machine, for
// transposes, comparisons and sums:
//
//	gorgonia.Use(blas.Implementation{})
//	vm := gorgonia.NewTapeMachine(g, gorgonia.WithEngine(blas.Engine{}))
//
// A program that uses Bridge.VM of package gorgonia_bridge needs only the first line: that option installs
// the engine, and does what [Refit] does.
//
// [Conv2d] and [MaxPool2D] replace Gorgonia's functions of the same names, and [AddRectify] replaces
// BroadcastAdd followed by Rectify.
//
// The kernels for AVX2, AVX-512 and NEON sum in the same order for any number of threads, so their matrix
// products are bit-identical. On other CPUs, and with the build tag noasm, plain Go is used, and the last
// bits of its results can differ. The NEON kernels have been tested only under emulation.
package blas

// The code is in internal packages: kernels has the loops and the matrix product, engine and layers apply them to tensors, and
// compiler makes programs of them, which package divide runs in the place of a tape machine's.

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
//
// # The operations of VM
//
// The option VM of package gorgonia_bridge computes these in chains, a few rows at a time: arithmetic, Pow and broadcasts; Lt, Gt, Lte
// and Gte with a number, and Eq of two tensors, if they yield floats; Tanh, Sigmoid, Rectify, Exp, Log and the other functions that
// are not listed below; Sum, Mean and Max along neighbouring axes; softmax, BatchedMatMul, Transpose and Dropout. A pass without
// gradients stores every node, and so gains less. Without assembly, functions such as Tanh are left to Gorgonia.
//
// These are faster, but end a chain: products of matrices and vectors, convolution, max pooling, batch norm, random nodes, ByIndices
// on axis 0, Sparsemax, Slice, Concat and Upsample2D.
//
// These are left to Gorgonia: Sin, Cos, Expm1, Log2, Sign, Ceil and Floor; other comparisons, MaxBetween and MinBetween; the gradient
// of a Slice with a step; Sum and Max along axes with a gap, and Max of all elements; GroupNorm, average pooling, Im2Col, Tensordot,
// DiagFlat, ConvType, At, CTCLoss and YOLOv3; arithmetic on scalars, and anything on integers.
//
// The results are Gorgonia's up to rounding, also for NaN and infinity, with these exceptions:
//
//   - The faults of Gorgonia that docs/go/gorgonia.md lists as corrected.
//   - In a matrix product, 0 times NaN or infinity is NaN. Gorgonia may skip the term.
//   - A pooling window with only NaN or −∞ yields that. Gorgonia yields the lowest finite number, and its backward pass panics.
//   - Max along neighbouring axes is NaN if an element is. Gorgonia may skip it.
//   - With assembly, Pow of −0 or −∞ to ±0.5 in float64 follows math.Sqrt, and Log of a subnormal float32 is correct.
//
// This command times the kernels beside their versions in Go:
//
//	go test -p 1 -run '^$' -bench Kernels ./allreduce/kernels ./gorgonia_bridge/internal/kernels ./gorgonia_bridge/solver
package blas

// The code is in internal packages: kernels has the loops and the matrix product, engine and layers apply them to tensors, and
// compiler makes programs of them, which package divide runs in the place of a tape machine's.

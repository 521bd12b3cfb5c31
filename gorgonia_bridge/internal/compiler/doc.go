// Package compiler turns the nodes of a Gorgonia graph into a [Program] that computes them faster than a tape machine does. It
// replaces ops by the loops of package kernels, runs consecutive ones together in blocks that stay in the cache, and lets the
// results that nobody takes share their memory. Package divide decides which results are taken, and runs the programs.
package compiler

// The source files:
//
//	program.go   Compile and Program
//	tape.go      the instructions while they are compiled, and the replacement of their ops by fast ones (fastop.go);
//	             match.go finds convolutions and broadcasts, terms.go merges sums of gradients, and views.go copies views
//	buffers.go   the memory of the results that nobody takes; again.go recomputes cheap ones, and garbage.go keeps the heap small
//	chain.go     ops that run together in blocks; parts.go cuts an op, schedule.go finds the members of a chain,
//	             link.go builds it, and stores.go decides whether it stores its results past the cache
//	compute.go   the choice of the fast version of an op; these are in arithmetic.go, reduce.go, softmax.go, linear.go,
//	             slice.go, batchnorm.go, sparsemax.go, upsample.go, random.go and rows.go

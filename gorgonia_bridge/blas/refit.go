package blas

import (
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/compiler"
)

// Refit rewrites the program of a tape machine, before its first pass, to make it faster. The machine
// then reuses the memory of its results in every pass, and computes with the loops of this package
// where there is one for an op. Consecutive ops that work row by row run together, in blocks that stay in the cache.
//
// Each node that the caller has built has its value after a pass, and so has its gradient. The nodes that Gorgonia adds
// between them may have none: the terms of a gradient, gradients without a name, such as that of the first layer's input,
// and the intermediate nodes of convolutions, and of sums and products with a broadcast.
//
// A machine with large results starts garbage collections early, so that garbage does not double its memory.
//
// The outputs of a model, which no matrix product or convolution reads later, get new tensors in every
// pass. The next pass overwrites any other node's tensor, unless the caller was seen to keep that node's
// tensors for longer during the first passes. gorgonia.Read still yields a copy.
//
// home, if not nil, is called once for each gradient node that no other op reads. It may return a
// function that returns, in each pass, the tensor to write that gradient to, or nil for the default.
//
// The gradient of Dropout is the true one, which Gorgonia's is not.
//
// Gorgonia does not export its programs, so they are read through reflection. If their layout
// differs from that of gorgonia v0.9.18, Refit returns an error and the machine works as before.
func Refit(m gorgonia.VM, home func(*gorgonia.Node) func() *tensor.Dense) error {
	return compiler.Refit(m, home)
}

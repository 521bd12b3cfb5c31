package blas

import (
	"fmt"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
)

// Refit replaces the program of a tape machine, before its first pass, by a faster one. That computes with the loops of this
// package where there is one for an op. Consecutive ops that work row by row run together, in blocks that stay in the cache. The
// gradient of Dropout is the true one, which Gorgonia's is not.
//
// A pass that computes gradients leaves these nodes readable: the variables and their gradients, all scalars, a classifier's
// predictions, and what gorgonia.Read names. Reading any other node panics. A machine without gradients keeps every node. The
// next pass overwrites only the gradients and the targets of Read.
//
// A machine with large results starts garbage collections early, so that garbage does not double its memory.
//
// home, if not nil, is called in the first pass for the gradient node of each variable that is a tensor. It may return a function
// that returns, in each pass, a tensor to write that gradient to, or nil. The tensor is not used if another op reads the gradient,
// or if the op cannot write there. The node has the gradient in any case.
//
// After an error the machine works as before.
func Refit(m gorgonia.VM, home func(*gorgonia.Node) func() *tensor.Dense) error {
	receiverOf := func(variable *gorgonia.Node) (r divide.Receiver) {
		if home != nil {
			r.Home = memoryOf(home(variable.Deriv()), variable)
		}
		return r
	}

	if err := divide.TakeOver(m, divide.Whole(receiverOf, nil)); err != nil {
		return fmt.Errorf("blas: refit: %w", err)
	}
	return nil
}

// memoryOf returns a function that returns the elements of a home, or nil if they have gaps or do not fit the variable.
func memoryOf(home func() *tensor.Dense, variable *gorgonia.Node) func() []byte {
	if home == nil {
		return nil
	}
	return func() []byte {
		if d := home(); d != nil && d.Dtype() == variable.Dtype() && d.Size() == variable.DataSize() && engine.IsFlat(d) {
			return d.Raw
		}
		return nil
	}
}

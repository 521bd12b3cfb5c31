package compiler

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/netpoll"
)

// A fastOp replaces an op of Gorgonia in one Program. It computes with the loops of package kernels, and reuses its memory.
type fastOp struct {
	gorgonia.Op // the replaced op, the fallback if compute returns nil
	compute     compute
	shape       tensor.Shape // of the result
	dtype       tensor.Dtype
	home        func() *tensor.Dense // if not nil, returns the caller's tensor for the result: see Request.Home
	over        int                  // the index of an operand that the result may overwrite, or -1
	sparse      *sparseResult        // nil unless it keeps track of the rows of its result

	// noise is for random ops.
	noise Noise

	// partition is nil unless the op can be cut into parts, and link unless the op is a member of a chain.
	partition *partition
	link      *link

	// For a result that nobody takes; see buffers.go. shared is its memory, unless it is local.
	isLocal bool
	shared  *tensor.Dense

	// For batch norm. combine is nil unless the rows may be a part of a batch. It replaces the terms of these rows by those of
	// the batch, and reports whether it has succeeded.
	combine func(terms []float64) bool
	terms   []float64

	operand *tensor.Dense // the one that over names, until output is called
	kept    *tensor.Dense // the memory that is reused
}

// A compute returns the result of an op, usually in the tensor that output gives. It returns nil
// for operands that it does not handle, and must then leave no part of a result in that tensor.
type compute func(s *fastOp, in []gorgonia.Value) gorgonia.Value

// Do returns the result of the chain, or else of compute, or else of the replaced op.
func (s *fastOp) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	netpoll.Yield()
	if s.link != nil {
		if v, isComputed := s.link.take(); isComputed {
			return v, nil
		}
	}

	if s.over >= 0 {
		s.operand, _ = in[s.over].(*tensor.Dense)
	}
	if v := s.compute(s, in); v != nil {
		return v, nil
	}

	if s.sparse != nil {
		s.sparse.rows.Fill()
	}
	return s.Op.Do(in...)
}

// output returns the tensor for the result, which the caller must overwrite entirely: the
// operand if it may be overwritten, else the memory that it shares, else the home, else the op's own tensor.
func (s *fastOp) output() *tensor.Dense {
	operand := s.operand
	s.operand = nil
	if operand != nil && s.fits(operand) {
		return operand
	}

	if s.shared != nil {
		return s.shared
	}
	if s.home != nil {
		if d := s.home(); d != nil && s.fits(d) {
			return d
		}
	}

	if s.kept == nil || !s.fits(s.kept) {
		s.kept = tensor.New(tensor.Of(s.dtype), tensor.WithShape(s.shape.Clone()...))
	}
	return s.kept
}

func (s *fastOp) fits(d *tensor.Dense) bool {
	return d.Dtype() == s.dtype && slices.Equal(d.Shape(), s.shape) && engine.Flat(d, int(s.dtype.Size()))
}

// matches reports whether an operand of this length has one element for each of the result.
func (s *fastOp) matches(length int) bool { return length > 0 && length == s.shape.TotalSize() }

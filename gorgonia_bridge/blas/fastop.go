package blas

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batchnorm"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/netpoll"
)

// A fastOp replaces an op of Gorgonia in the program of one tape machine; Refit puts it there. It computes
// with the loops of this package, and writes its result to the same memory in every pass if reuse.go allows that.
type fastOp struct {
	gorgonia.Op // the replaced op, the fallback if compute returns nil
	compute     compute
	shape       tensor.Shape // of the result
	dtype       tensor.Dtype
	node        *gorgonia.Node
	home        func() *tensor.Dense           // if not nil, returns the caller's tensor for the result: see Refit
	over        int                            // the index of an operand that the result may overwrite, or -1
	wasInPlace  bool                           // in Gorgonia's program, the result has the register of an operand
	sparse      *sparseResult                  // nil unless it keeps track of the rows of its result
	nextSeed    func() (seed uint64, part int) // for random ops

	// For batch norm; see fork.go. combine is nil unless the rows may be a part of a batch. It replaces the terms of these
	// rows by those of the batch, or returns false if only the terms were wanted.
	point    batchnorm.Point
	combine  func(terms []float64) bool
	isOfFork bool

	operand  *tensor.Dense // that operand, in this pass
	kept     *tensor.Dense // the memory that is reused
	isOutput bool          // kept is never reused; see markOutputs
	held     bool          // the user's code keeps results for longer than a pass: do not reuse kept
	reuse    *reuseCheck
}

// A compute returns the result of an op, usually in the tensor that output gives. It returns nil
// for operands that it does not handle, and must then leave no part of a result in that tensor.
type compute func(s *fastOp, in []gorgonia.Value) gorgonia.Value

// Do implements gorgonia.Op: it runs compute, or else the replaced op.
func (s *fastOp) Do(in ...gorgonia.Value) (v gorgonia.Value, err error) {
	netpoll.Yield()
	if s.reuse.first == s {
		s.reuse.beginPass()
	}
	if s.over >= 0 {
		s.operand, _ = in[s.over].(*tensor.Dense)
	}
	if v = s.compute(s, in); v == nil {
		if s.sparse != nil {
			s.sparse.rows.Fill()
		}
		if v, err = s.Op.Do(in...); err != nil {
			return nil, err
		}
	}
	if s.reuse.last == s && s.reuse.isChecking {
		s.reuse.endPass(v)
	}
	return v, nil
}

// output returns the tensor for the result, which the caller must overwrite entirely: the
// operand if it may be overwritten, else the home, else the op's own tensor.
func (s *fastOp) output() *tensor.Dense {
	if s.operand != nil && s.fits(s.operand) {
		return s.operand
	}
	if s.home != nil && !s.held && s.reuse.allowsHomes() {
		if d := s.home(); d != nil && s.fits(d) {
			return d
		}
	}
	if s.kept == nil || s.isOutput || s.held || s.reuse.isChecking || !s.fits(s.kept) {
		s.kept = tensor.New(tensor.Of(s.dtype), tensor.WithShape(s.shape.Clone()...))
		s.reuse.watch(s)
	}
	return s.kept
}

func (s *fastOp) fits(d *tensor.Dense) bool {
	return d.Dtype() == s.dtype && slices.Equal(d.Shape(), s.shape) && flat(d, int(s.dtype.Size()))
}

// matches reports whether an operand of this length has one element for each of the result.
func (s *fastOp) matches(length int) bool { return length > 0 && length == s.shape.TotalSize() }

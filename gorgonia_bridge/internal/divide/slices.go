package divide

import (
	"slices"

	"gorgonia.org/tensor"
)

// The bounds of slices. A program may change them between passes, with gorgonia.UnsafeLet. A slice and its gradient share them.

// bounds returns the present range of a slice or its gradient. The step is at least 1. It reports whether the range is valid.
func (n *node) bounds() (lo, hi, step int, isValid bool) {
	lo, hi, step, err := tensor.SliceDetails(n.op.(interface{ IsSlice() tensor.Slice }).IsSlice(), n.operands[0].shape[n.along])
	return lo, hi, max(step, 1), err == nil && lo < hi
}

// isResized reports whether a slice yields another number of elements than its node has.
func (n *node) isResized() bool {
	lo, hi, step, isValid := n.bounds()
	length := max((hi-lo)/step, 1)
	if n.along > 0 { // here Gorgonia's value has a last, short step, although its node has none
		length = (hi - lo + step - 1) / step
	}

	from := n.operands[0]
	return !isValid || length*from.size != n.size*from.shape[n.along]
}

// hasResizedSlice reports whether some values of a pass may have other shapes than their nodes.
func (g *graph) hasResizedSlice() bool { return slices.ContainsFunc(g.slices, (*node).isResized) }

// takesAll reports whether a node is a slice that has the shape of its operand, or the gradient of one. Gorgonia adds such a slice
// for each nil in a call of Slice.
func (n *node) takesAll() bool {
	switch n.kind {
	case "sliceOp":
		return n.size > 1 && slices.Equal(n.shape, n.operands[0].shape)
	case "sliceIncrOp":
		return n.size > 1 && slices.Equal(n.shape, n.operands[1].shape)
	}
	return false
}

// An alignment is the question whether a slice takes whole periods of its axis, and the answer when a plan was made.
type alignment struct {
	slice     *node
	period    int
	isAligned bool
}

func (n *node) isAlignedTo(period int) bool {
	lo, hi, step, isValid := n.bounds()
	return isValid && step == 1 && lo%period == 0 && hi%period == 0
}

// An ownSlice is the range that an aligned slice has in a peer's part of the axis. It implements tensor.Slice.
type ownSlice struct {
	of   *node
	rows span
}

func (s ownSlice) Start() int {
	lo, _, _, _ := s.of.bounds()
	return s.rows.scale(lo)
}

func (s ownSlice) End() int {
	_, hi, _, _ := s.of.bounds()
	return s.rows.scale(hi)
}

func (s ownSlice) Step() int { return 1 }

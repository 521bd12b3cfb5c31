package divide

import "slices"

// The rules of the ops that reduce axes, or that move and select elements.

func transposeRule(n *node) rule {
	r := rule{linear: []int{0}}
	for axis, from := range n.numbers("pattern") {
		r.link(n, axis, from)
	}
	return r
}

// repeatRule lets a peer make only the copies for its own rows. The second operand is the count.
func repeatRule(n *node) rule {
	r := rule{linear: []int{0}}
	from, along := n.operands[0].shape, n.number("along")
	if len(from) != len(n.shape) {
		return r
	}

	for axis := range from {
		if axis != along {
			r.link(n, axis, axis, none)
		} else if from[axis] == 1 {
			r.link(n, axis, none, none)
		}
	}
	return r
}

func sumRule(n *node) rule {
	r := reductionRule(n, summed)
	r.linear = []int{0}
	return r
}

func maxRule(n *node) rule { return reductionRule(n, maximized) }

func reductionRule(n *node, combined int) (r rule) {
	along, kept := n.numbers("along"), 0
	for axis := range n.operands[0].shape {
		if slices.Contains(along, axis) {
			r.link(n, combined, axis)
		} else {
			r.link(n, kept, axis)
			kept++
		}
	}
	return r
}

// sliceRule has no links for a slice of a variable, which may be a whole data set. Each peer takes its rows from the slice.
func sliceRule(n *node) rule {
	r := rule{linear: []int{0}}
	if n.takesAll() || n.viewOf == nil {
		for axis, inSlice := range n.axesInSlice(n) {
			r.linkSliced(n, axis, link{inSlice, []int{axis}})
		}
	}
	return r
}

// sliceGradientRule is for the op whose operands are that of the slice, and the gradient of the slice.
func sliceGradientRule(n *node) rule {
	r := rule{linear: []int{1}, pads: true}
	for axis, inSlice := range n.axesInSlice(n.operands[1]) {
		if axis != n.along || n.takesAll() || n.operands[0].viewOf == nil {
			r.linkSliced(n, axis, link{axis, []int{axis, inSlice}})
		}
	}
	return r
}

// axesInSlice returns the axis that the slice has for each axis of the sliced node. Gorgonia drops an axis of which it takes one
// index. The result is nil if the shapes do not fit.
func (n *node) axesInSlice(slice *node) []int {
	from := n.operands[0].shape
	axes := make([]int, len(from))
	for axis := range axes {
		axes[axis] = axis
	}

	switch len(from) - len(slice.shape) {
	case 0:
		return axes
	case 1:
		return slices.Insert(axes[:len(axes)-1], n.along, none)
	}
	return nil
}

// linkSliced adds a link for an axis of the sliced node. Along the slice the lengths differ; the search then checks the bounds.
func (r *rule) linkSliced(n *node, axis int, l link) {
	switch {
	case l.result == none || slices.Contains(l.operands, none):
	case axis == n.along:
		r.links = append(r.links, l)
	default:
		r.link(n, l.result, l.operands...)
	}
}

// concatRule also links the joined axis. That serves if each operand has all rows there, as the steps of a sequence do.
func concatRule(n *node) rule {
	r := rule{isAdditive: true}
	for k := range n.operands {
		r.linear = append(r.linear, k)
	}

	joined := n.number("axis")
	hasOtherAxes := func(x *node) bool { return len(x.shape) != len(n.shape) }
	if joined < 0 || slices.ContainsFunc(n.operands, hasOtherAxes) {
		return r
	}
	for axis := range n.shape {
		if axis == joined {
			r.links = append(r.links, link{axis, slices.Repeat([]int{axis}, len(n.operands))})
		} else {
			r.linkAll(n, axis)
		}
	}
	return r
}

// byIndicesRule is for the op whose operands are the table and the indices.
func byIndicesRule(n *node) (r rule) {
	table, indices, chosen := n.operands[0], n.operands[1], n.number("axis")
	if table.size == 1 {
		return r
	}

	r.linear = []int{0}
	for axis := range table.shape {
		if axis == chosen {
			r.link(n, axis, none, indices.longAxis())
		} else {
			r.link(n, axis, axis, none)
		}
	}
	return r
}

// byIndicesGradientRule is for the op whose operands are the table, the gradient and the indices.
func byIndicesGradientRule(n *node) (r rule) {
	if n.size == 1 {
		return r
	}

	r.linear = []int{1}
	for axis := range n.shape {
		if axis == n.number("axis") {
			r.link(n, summed, none, axis, n.operands[2].longAxis())
		} else {
			r.link(n, axis, axis, axis, none)
		}
	}
	return r
}

// atRule lets the peer that has the element yield it, and the others 0.
func atRule(*node) rule { return rule{linear: []int{0}, pads: true} }

func diagFlatRule(*node) rule { return rule{linear: []int{0}} }

// longAxis returns the axis along which a vector, a row or a column runs.
func (n *node) longAxis() int { return max(slices.Index(n.shape, n.size), 0) }

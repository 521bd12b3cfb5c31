package divide

import "slices"

// The kinds of linAlgBinOp, as Gorgonia numbers them.
const (
	matrixMatrix = iota
	matrixVector
	innerProduct
	outerProduct
	batchedProduct
)

func productRule(n *node) rule {
	r := rule{linear: []int{0, 1}}
	a, b := n.operands[0], n.operands[1]
	transA, transB := n.field("transA").Bool(), n.field("transB").Bool()

	switch kind := n.fields().Field(0).Uint(); {
	case kind == matrixMatrix || kind == batchedProduct:
		batch := len(n.shape) - 2
		if batch < 0 || len(a.shape) != len(n.shape) || len(b.shape) != len(n.shape) {
			break
		}
		for axis := range batch {
			r.linkAll(n, axis)
		}
		rows, innerA := swappedIf(transA, batch, batch+1)
		innerB, columns := swappedIf(transB, batch, batch+1)
		r.link(n, batch, rows, none)
		r.link(n, batch+1, none, columns)
		r.link(n, summed, innerA, innerB)
	case kind == matrixVector && len(a.shape) == 2:
		rows, inner := swappedIf(transA, 0, 1)
		r.link(n, 0, rows, none)
		r.link(n, summed, inner, b.longAxis())
	case kind == innerProduct:
		r.link(n, summed, a.longAxis(), b.longAxis())
	case kind == outerProduct:
		r.link(n, 0, a.longAxis(), none)
		r.link(n, 1, none, b.longAxis())
	}
	return r
}

func swappedIf(condition bool, x, y int) (int, int) {
	if condition {
		return y, x
	}
	return x, y
}

// tensordotRule follows Gorgonia, whose result has the other axes of the first operand, and then those of the second.
func tensordotRule(n *node) rule {
	r := rule{linear: []int{0, 1}}
	ofA, ofB := n.numbers("aAxes"), n.numbers("bAxes")
	if slices.ContainsFunc(slices.Concat(ofA, ofB), func(axis int) bool { return axis < 0 }) {
		return r
	}

	for i := range ofA {
		r.link(n, summed, ofA[i], ofB[i])
	}
	next := 0
	for axis := range n.operands[0].shape {
		if !slices.Contains(ofA, axis) {
			r.link(n, next, axis, none)
			next++
		}
	}
	for axis := range n.operands[1].shape {
		if !slices.Contains(ofB, axis) {
			r.link(n, next, none, axis)
			next++
		}
	}
	return r
}

// convolutionRule is for blas.Conv2d and its two gradients.
func convolutionRule(n *node) (r rule) {
	switch n.field("what").String() {
	case "conv": // images, filters
		r.link(n, 0, 0, none)
	case "conv images'": // filters, gradient of the result
		r.link(n, 0, none, 0)
	case "conv filters'": // images, gradient of the result
		r.link(n, summed, 0, 0)
	}
	return r
}

func (n *node) isProduct() bool {
	return n.kind == "linAlgBinOp" || n.kind == "tensordotOp" || n.kind == "convOp"
}

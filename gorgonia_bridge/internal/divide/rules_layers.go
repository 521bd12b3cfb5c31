package divide

import "slices"

// The rules of the ops that are layers of a network, other than products.

// softMaxRule returns the rule of SoftMax and LogSoftMax, or of their gradient, which is linear in an operand.
func softMaxRule(linear ...int) func(*node) rule {
	return func(n *node) rule {
		normalized := n.number("axis")
		if normalized == -1 && n.shape.IsColVec() { // Gorgonia then normalizes the column
			return rule{linear: linear}
		}
		if normalized < 0 {
			normalized += len(n.shape)
		}

		r := allAxesBut(n, normalized)
		r.linear = linear
		return r
	}
}

// sparsemaxRule has no links if the op was given an axis. Gorgonia then transposes the operand, but not the result.
func sparsemaxRule(n *node) rule {
	if n.number("axis") != -1 {
		return rule{}
	}
	return allAxesBut(n, len(n.shape)-1)
}

// sparsemaxGradientRule follows Gorgonia, which always sums along axis 1.
func sparsemaxGradientRule(n *node) rule {
	if len(n.shape) != 2 {
		return rule{}
	}
	return allAxesBut(n, 1)
}

// batchNormRule needs the peers to combine their statistics; see norms.go.
func batchNormRule(n *node) rule { return allAxesBut(n, 1) }

// allAxesBut is for an op whose operands all have the shape of its result, and that combines elements only along one axis.
func allAxesBut(n *node, combined int) (r rule) {
	if slices.ContainsFunc(n.operands, func(x *node) bool { return !slices.Equal(x.shape, n.shape) }) {
		return r
	}

	for axis := range n.shape {
		if axis != combined {
			r.linkAll(n, axis)
		}
	}
	return r
}

// imageRule is for an op that treats each image of a batch by itself.
func imageRule(n *node) (r rule) {
	r.linkAll(n, 0)
	return r
}

// ctcRule is for CTCLoss and its gradient. Their operands are the scores by time, row and label, the targets, and two lengths for
// each row. The gradient also has that of the loss. If the targets are one vector, only their values show where a row begins.
func ctcRule(n *node) (r rule) {
	switch {
	case len(n.operands[1].shape) != 2:
	case n.kind == "ctcLossOp":
		r.link(n, summed, 1, 0, 0, 0)
	default:
		r.link(n, 1, 1, 0, 0, 0, none)
	}
	return r
}

// addRectifyRule is for blas.AddRectify and its two gradients.
func addRectifyRule(n *node) (r rule) {
	switch len(n.operands) {
	case 1: // the gradient of the bias, from that of x
		r.link(n, summed, 0)
	case 2: // x, bias
		r.link(n, 0, 0, none)
	case 3: // x, bias, gradient of the result
		r.link(n, 0, 0, none, 0)
	}
	return r
}

package divide

import (
	"fmt"
	"slices"

	"gorgonia.org/tensor"
)

// checkOps refuses a graph with an op that Gorgonia v0.9.18 has got wrong, and that a pass does not correct.
func (g *graph) checkOps() error {
	for _, n := range g.nodes {
		// To correct the result would make a model that is wrong on each machine without the option, as one that evaluates.
		if n.kind == "avgPoolOp" && n.number("h")*n.number("w") != n.operands[0].shape[3] {
			return fmt.Errorf("cannot compute gorgonia.AveragePool2D, because Gorgonia divides by the width of the image instead of the size of the window: %s", poolingRemedy)
		}

		if !g.hasGradient(n) || !slices.ContainsFunc(n.operands, g.hasGradient) {
			continue
		}
		if function, remedy := g.wrongGradient(n); function != "" {
			return fmt.Errorf("cannot train through %s, because Gorgonia computes a wrong gradient for it: %s", function, remedy)
		}
	}
	return nil
}

func (g *graph) hasGradient(n *node) bool { return g.bySource[n.source.Deriv()] != nil }

const poolingRemedy = "Reshape the images to (B·C, 1, H, W), and use Conv2d with a filter whose elements are 1 over the size of the window"

// wrongGradient names the function that has built the node, and what to write instead. Both are "" for other ops.
func (g *graph) wrongGradient(n *node) (function, remedy string) {
	switch {
	case n.isFunction("invSqrt") && !n.isCorrected:
		return "gorgonia.InverseSqrt", "write Inverse(Sqrt(x))"
	case n.isFunction("log2") && !n.isCorrected:
		return "gorgonia.Log2", "divide Log(x) by the constant math.Ln2"
	case n.kind == "linAlgBinOp" && n.fields().Field(0).Uint() == outerProduct:
		return "gorgonia.OuterProd", "Reshape the vectors to a column and a row, and Mul those"
	case n.kind == "avgPoolOp":
		return "gorgonia.AveragePool2D", poolingRemedy
	case n.mistakesColumn(g.bySource[n.source.Deriv()]):
		return "a vector that an elementwise operation combines with a matrix of one column", "Reshape the vector to a column first"
	}
	return "", ""
}

// mistakesColumn reports whether the node is a vector whose gradient is a column, and its op then mixes up the elements of that.
// The other ops are right, or fail.
func (n *node) mistakesColumn(gradient *node) bool {
	if len(n.shape) != 1 || n.size == 1 || !slices.Equal(gradient.shape, tensor.Shape{n.size, 1}) {
		return false
	}

	x := n.operands[0]
	sumsRows := n.kind == "sumOp" && len(x.shape) == 2 && x.shape[0] > 1 && slices.Equal(n.numbers("along"), []int{0})
	return sumsRows || n.kind == "sparsemaxOp"
}

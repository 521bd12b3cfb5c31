package divide

import "fmt"

// checkGradients refuses a graph that trains through an op whose gradient Gorgonia v0.9.18 has got wrong. gorgonia.Grad has
// built that gradient from ordinary nodes, which a pass cannot tell from the program's own, and so cannot correct.
func (g *graph) checkGradients() error {
	for _, n := range g.nodes {
		if g.bySource[n.source.Deriv()] == nil {
			continue
		}
		if function, remedy := n.wrongGradient(); function != "" {
			return fmt.Errorf("cannot train through %s, because Gorgonia computes a wrong gradient for it: %s", function, remedy)
		}
	}
	return nil
}

// wrongGradient names the function that has built the node, and what to write instead. Both are "" for other ops.
func (n *node) wrongGradient() (function, remedy string) {
	switch {
	case n.kind == "elemUnaryOp" && n.op.String() == "invSqrt":
		return "gorgonia.InverseSqrt", "write Inverse(Sqrt(x))"
	case n.kind == "elemUnaryOp" && n.op.String() == "log2":
		return "gorgonia.Log2", "divide Log(x) by the constant math.Ln2"
	case n.kind == "linAlgBinOp" && n.fields().Field(0).Uint() == outerProduct:
		return "gorgonia.OuterProd", "Reshape the vectors to a column and a row, and Mul those"
	case n.kind == "avgPoolOp":
		return "gorgonia.AveragePool2D", "use Conv2d with a constant filter, or MaxPool2D"
	case n.kind == "byIndicesOp" && n.number("axis") > 0:
		return "gorgonia.ByIndices on another axis than 0", "Transpose its operand, so that the axis comes first"
	}
	return "", ""
}

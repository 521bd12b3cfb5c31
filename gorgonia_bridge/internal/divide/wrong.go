package divide

import (
	"errors"
	"fmt"
	"slices"

	"gorgonia.org/tensor"
)

// checkOps refuses a graph with an op that Gorgonia v0.9.18 has got wrong, and that a pass does not correct.
func (g *graph) checkOps() error {
	for _, n := range g.nodes {
		if err := n.checkResult(); err != nil {
			return err
		}

		if n.kind == "BatchNormOp" && g.scalesEachRow(n) {
			return errScaleForEachRow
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

var errScaleForEachRow = errors.New("cannot train gorgonia.BatchNorm with a scale or a bias of nil, because Gorgonia then creates one for each row of the batch, " +
	"and a prediction depends on the row that it is in: pass your own nodes, of shape (1, C) or (1, C, 1, 1)")

// scalesEachRow reports whether the graph trains a scale or a bias that gorgonia.BatchNorm has created, for several rows.
func (g *graph) scalesEachRow(norm *node) bool {
	name := norm.operands[0].source.Name()
	return norm.shape[0] > 1 && slices.ContainsFunc(g.nodes, func(n *node) bool {
		if !n.isVariable() || !slices.Equal(n.shape, norm.shape) || !g.hasGradient(n) {
			return false
		}
		return n.source.Name() == name+"_γ" || n.source.Name() == name+"_β"
	})
}

// largestGroup is the most elements of which GroupNorm gets the variance right.
const largestGroup = 263

// checkResult refuses the ops whose results are off by a factor. With the right one, a model would then be wrong on each machine
// without the option, such as one that evaluates.
func (n *node) checkResult() error {
	switch {
	case n.kind == "avgPoolOp" && n.number("h")*n.number("w") != n.operands[0].shape[3]:
		return fmt.Errorf("cannot compute gorgonia.AveragePool2D, because Gorgonia divides by the width of the image instead of the size of the window: %s", poolingRemedy)
	case n.kind == "GroupNormOp" && n.size/n.shape[0]/n.number("numGroups") > largestGroup:
		return fmt.Errorf("cannot compute gorgonia.GroupNorm, because Gorgonia gets a wrong variance for a group of more than %d elements: "+
			"Reshape to a matrix with a row for each group, and normalize the rows with Mean and InverseSqrt", largestGroup)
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
	case n.kind == "concatOp" && g.confusesParts(n):
		return "gorgonia.Concat of parts of one size that begin a multiple of 256 apart",
			"Reshape those parts so that each has a new axis of length 1, Concat along that axis, and Reshape the result"
	}
	return "", ""
}

// confusesParts reports whether an operand of a Concat gets the gradient of an earlier one. These gradients are slices, and
// Gorgonia merges two slices of one shape whose bounds are equal modulo 256.
func (g *graph) confusesParts(concat *node) bool {
	type bounds struct{ start, length int }
	isTaken := make(map[bounds]bool)

	start, axis := 0, concat.number("axis")
	for _, part := range concat.operands {
		b := bounds{start % 256, part.shape[axis]}
		if isTaken[b] && g.hasGradient(part) {
			return true
		}
		isTaken[b] = true
		start += b.length
	}
	return false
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

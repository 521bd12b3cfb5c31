package divide

import (
	"slices"

	"gorgonia.org/gorgonia"
)

// Gorgonia gives the whole gradient of Max to each of the largest elements. If these are copies of one number, as the padding
// of a sequence is, that number gets its gradient several times. A pass shares the gradient among them, as torch.amax does.

// findMaxGradients marks the products by which gorgonia.Grad passes the gradient of a Max to the elements that equal its result.
func (g *graph) findMaxGradients() {
	for _, n := range g.nodes {
		if !n.isOperator(timesOperator) || !n.operands[1].isOperator(equalOperator) {
			continue
		}

		gradient, mask := n.operands[0], n.operands[1]
		for largest := range mask.operands[0].beforeBroadcast {
			if largest.kind != "maxOp" || largest.operands[0] != mask.operands[1] {
				continue
			}
			if slices.Contains(slices.Collect(gradient.beforeBroadcast), g.bySource[largest.source.Deriv()]) {
				n.gradientOfMax = largest
			}
		}
	}
}

// beforeBroadcast yields the node, and those from which it follows by reshaping and repeating alone.
func (n *node) beforeBroadcast(yield func(*node) bool) {
	for yield(n) && (n.kind == "reshapeOp" || n.kind == "repeatOp") {
		n = n.operands[0]
	}
}

// maxGradientRule has no links for the axes of the Max, since a peer must count the largest elements along all of them.
func maxGradientRule(n *node) rule {
	r := rule{linear: []int{0}, why: "it shares the gradient among equal elements of all rows"}
	compared, along := n.gradientOfMax.operands[0], n.gradientOfMax.numbers("along")

	for axis := range compared.shape {
		if !slices.Contains(along, axis) && slices.Equal(n.shape, compared.shape) {
			r.linkAll(n, axis)
		}
	}
	return r
}

// maxGradient is such a product. Its operands are the gradient, and a mask that is 1 for the largest elements.
type maxGradient struct {
	gorgonia.Op
	node *node
}

func (op maxGradient) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	n, mask := op.node, memoryOf(in[1])
	if mask == nil {
		return nil, n.misfit(in[1])
	}

	// A peer may have only some rows. A whole mask may have lost an axis of length 1.
	shape, along := in[1].Shape(), n.gradientOfMax.numbers("along")
	if len(mask) == n.bytes() {
		shape = n.gradientOfMax.operands[0].shape
	}

	memory := newMemory(len(mask))
	isLargest, shares := n.floats(mask), n.floats(memory)
	var largest, results []int
	ties := make([]int, shares.Len())

	for i := range isLargest.Len() {
		if isLargest.At(i) != 0 {
			result := reducedIndex(i, shape, along)
			largest, results = append(largest, i), append(results, result)
			ties[result]++
		}
	}
	for k, i := range largest {
		shares.Set(i, 1/float64(ties[results[k]]))
	}
	return op.Op.Do(in[0], valueOver(memory, n.dtype, in[1].Shape().Clone()))
}

// reducedIndex returns the index of the result to which element i contributes, in a reduction along some axes.
func reducedIndex(i int, shape, along []int) (index int) {
	stride := 1
	for axis, length := range slices.Backward(shape) {
		if !slices.Contains(along, axis) {
			index += i % length * stride
			stride *= length
		}
		i /= length
	}
	return index
}

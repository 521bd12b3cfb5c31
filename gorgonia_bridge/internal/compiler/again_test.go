package compiler

import (
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The backward pass of x/2 · (tanh x + 1) needs both factors, and also x and tanh x.
func TestCheapResultsAreNotStored(t *testing.T) {
	if loops32.Functions == nil {
		t.Skip("without assembly, Tanh ends a chain")
	}

	const rows, width = 128, 256
	r := newTrial(t, tensor.Float32, func(r *trial) *gorgonia.Node {
		x := must(gorgonia.Mul(r.input(rows, 8), r.input(8, width)))
		cube := must(gorgonia.Pow(x, r.constant(3)))
		gate := must(gorgonia.Add(must(gorgonia.Tanh(cube)), r.constant(1)))
		y := must(gorgonia.HadamardProd(must(gorgonia.Mul(x, r.constant(0.5))), gate))
		return must(gorgonia.Mul(y, r.input(width, 8)))
	}, true)

	stored := 0
	for _, op := range r.fastOps(t) {
		if op.link != nil && op.shape.TotalSize() == rows*width && !op.isLocal && op.over < 0 {
			stored++
		}
	}
	if stored > 3 {
		t.Errorf("the chains store %d results, want only tanh, y and the gradient of x", stored)
	}
}

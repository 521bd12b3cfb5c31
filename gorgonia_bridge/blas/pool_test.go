package blas

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// TestRefittedPooling compares pooling and its gradient with Gorgonia's, with four paddings, odd sizes and ties.
func TestRefittedPooling(t *testing.T) {
	inBothTypes(t, testRefittedPooling[float32], testRefittedPooling[float64])
}

func testRefittedPooling[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(36, 37))
	for round := range 80 {
		shape := tensor.Shape{2, 3, 4 + r.IntN(6), 4 + r.IntN(20)}
		kernel, stride, pad := tensor.Shape{2, 2}, []int{2, 2}, make([]int, 4)
		if round%4 == 0 {
			kernel, stride = tensor.Shape{1 + r.IntN(4), 1 + r.IntN(4)}, []int{1 + r.IntN(3), 1 + r.IntN(3)}
		}

		x := make([]T, shape.TotalSize())
		for i := range x {
			x[i] = T(r.IntN(5) - 2)
		}
		if round%2 == 0 {
			for i := range pad {
				pad[i] = r.IntN(kernel[i/2])
			}
		} else {
			// Every window keeps a finite number, without which Gorgonia's gradient panics.
			for i := 0; i < len(x); i += 3 {
				x[i] = T(specialNumbers[r.IntN(len(specialNumbers))])
			}
		}

		pooled := func(x *gorgonia.Node) (*gorgonia.Node, error) {
			y := must(gorgonia.MaxPool2D(x, kernel, pad, stride))
			if _, ok := pooling(y.Op()); !ok {
				return nil, fmt.Errorf("%v is not replaced", y.Op())
			}
			return y, nil
		}
		gradient := func(x *gorgonia.Node) (*gorgonia.Node, error) {
			y := must(pooled(x))
			dy := inputNode(x.Graph(), "dy", awkward[T](rand.New(rand.NewPCG(1, 2)), y.Shape().TotalSize()), y.Shape()...)
			dx, err := y.Op().(gorgonia.SDOp).SymDiff(gorgonia.Nodes{x}, y, dy)
			if err != nil {
				return nil, err
			}
			return dx[0], nil
		}

		what := fmt.Sprintf("images %v, kernel %v, pad %v, stride %v", shape, kernel, pad, stride)
		checkRefitted(t, what, 0, pooled, x, shape...)
		checkRefitted(t, what+", gradient", 0, gradient, x, shape...)
	}
}

// TestMaxPool2DKeepsNaN checks that our own MaxPool2D, unlike Gorgonia's, yields a NaN from any pixel.
func TestMaxPool2DKeepsNaN(t *testing.T) {
	inBothTypes(t, testMaxPool2DKeepsNaN[float32], testMaxPool2DKeepsNaN[float64])
}

func testMaxPool2DKeepsNaN[T float](t *testing.T) {
	const width = 10
	pooled := func(x *gorgonia.Node) (*gorgonia.Node, error) {
		return MaxPool2D(x, tensor.Shape{2, 2}, nil, []int{2, 2})
	}
	for at := range 2 * width {
		x, want := make([]T, 2*width), make([]T, width/2)
		x[at] = T(math.NaN())
		want[at%width/2] = x[at]
		checkClose(t, fmt.Sprint("NaN at ", at), evaluate(t, false, pooled, x, 1, 1, 2, width), want, 0)
	}
}

package compiler

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

// TestRefittedPooling compares pooling and its gradient with Gorgonia's, with four paddings, odd sizes and ties.
func TestRefittedPooling(t *testing.T) {
	kernelstest.InBothTypes(t, testRefittedPooling[float32], testRefittedPooling[float64])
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
				x[i] = T(kernelstest.SpecialNumbers[r.IntN(len(kernelstest.SpecialNumbers))])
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
			dy := inputNode(x.Graph(), "dy", kernelstest.Awkward[T](rand.New(rand.NewPCG(1, 2)), y.Shape().TotalSize()), y.Shape()...)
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

// TestConvolutionNotFinite checks that NaN and infinite pixels reach the same results as in Gorgonia.
func TestConvolutionNotFinite(t *testing.T) {
	kernelstest.InBothTypes(t, testConvolutionNotFinite[float32], testConvolutionNotFinite[float64])
}

func testConvolutionNotFinite[T float](t *testing.T) {
	// Sums of small whole numbers are exact in any order.
	r := rand.New(rand.NewPCG(38, 39))
	x, filters := make([]T, 2*3*9*11), make([]T, 10*3*3*3)
	for i := range x {
		x[i] = T(r.IntN(9))
	}
	for i := range filters {
		filters[i] = T(2*r.IntN(4) - 3)
	}
	for _, v := range slices.Repeat(kernelstest.SpecialNumbers, 3) {
		x[r.IntN(len(x))] = T(v)
	}

	// With the last dilation, the outer columns of the window miss the image.
	for _, w := range []struct{ pad, stride, dilation int }{{1, 1, 1}, {0, 2, 1}, {12, 1, 12}} {
		convolve := func(x *gorgonia.Node) (*gorgonia.Node, error) {
			f := inputNode(x.Graph(), "filters", filters, 10, 3, 3, 3)
			return gorgonia.Conv2d(x, f, tensor.Shape{3, 3}, []int{1, w.pad}, []int{1, w.stride}, []int{1, w.dilation})
		}
		checkRefitted(t, fmt.Sprintf("%+v", w), 0, convolve, x, 2, 3, 9, 11)
	}
}

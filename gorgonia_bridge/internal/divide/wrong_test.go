package divide_test

import (
	"math"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// A wrongOp has a function of a 2×2 matrix whose gradient Gorgonia has got wrong, and the form that the refusal advises.
type wrongOp struct {
	wrong, advised func(x *G.Node) (*G.Node, error)
	// gradient is that of the sum of the results, for the elements 1, 2, 4 and 8.
	gradient []float64
}

func constantOf(x *G.Node, name string, backing any, shape ...int) *G.Node {
	return G.NodeFromAny(x.Graph(), tensor.New(tensor.WithShape(shape...), tensor.WithBacking(backing)), G.WithName(name))
}

var wrongOps = map[string]wrongOp{
	"InverseSqrt": {
		wrong:    G.InverseSqrt,
		advised:  func(x *G.Node) (*G.Node, error) { return G.Inverse(G.Must(G.Sqrt(x))) },
		gradient: []float64{-0.5, -math.Sqrt2 / 8, -1.0 / 16, -math.Sqrt2 / 64},
	},
	"Log2": {
		wrong:    G.Log2,
		advised:  func(x *G.Node) (*G.Node, error) { return G.Div(G.Must(G.Log(x)), G.NewConstant(math.Ln2)) },
		gradient: []float64{1 / math.Ln2, 0.5 / math.Ln2, 0.25 / math.Ln2, 0.125 / math.Ln2},
	},
	"OuterProd": {
		wrong: func(x *G.Node) (*G.Node, error) {
			return G.OuterProd(reshaped(x, 4), constantOf(x, "y", []float64{1, 2, 3, 4}, 4))
		},
		advised: func(x *G.Node) (*G.Node, error) {
			return G.Mul(reshaped(x, 4, 1), constantOf(x, "y", []float64{1, 2, 3, 4}, 1, 4))
		},
		gradient: []float64{10, 10, 10, 10},
	},
	"AveragePool2D": {
		wrong: func(x *G.Node) (*G.Node, error) {
			return G.AveragePool2D(reshaped(x, 1, 1, 2, 2), []int{2, 1}, zeros, ones)
		},
		advised: func(x *G.Node) (*G.Node, error) {
			filter := constantOf(x, "filter", []float64{0.5, 0.5}, 1, 1, 2, 1)
			return G.Conv2d(reshaped(x, 1, 1, 2, 2), filter, []int{2, 1}, zeros, ones, ones)
		},
		gradient: []float64{0.5, 0.5, 0.5, 0.5},
	},
	"ByIndices": {
		wrong: func(x *G.Node) (*G.Node, error) { return G.ByIndices(x, constantOf(x, "at", []int{1, 1, 0}, 3), 1) },
		advised: func(x *G.Node) (*G.Node, error) {
			return G.ByIndices(G.Must(G.Transpose(x)), constantOf(x, "at", []int{1, 1, 0}, 3), 0)
		},
		gradient: []float64{1, 2, 1, 2},
	},
}

// gradientThrough returns the gradient of the sum of an op's results, or the error of the pass.
func gradientThrough(t *testing.T, op func(*G.Node) (*G.Node, error)) ([]float64, error) {
	t.Helper()
	x := G.NodeFromAny(G.NewGraph(), tensor.New(tensor.WithShape(2, 2), tensor.WithBacking([]float64{1, 2, 4, 8})), G.WithName("x"))
	y := G.Must(op(x))
	if _, err := G.Grad(G.Must(G.Sum(reshaped(y, y.Shape().TotalSize()))), x); err != nil {
		t.Fatal(err)
	}

	if err := G.NewTapeMachine(x.Graph(), new(countingHooks).option(x)).RunAll(); err != nil {
		return nil, err
	}
	gradient, err := x.Grad()
	if err != nil {
		t.Fatal(err)
	}
	return elementsOf(gradient), nil
}

// The rules' tests and the generated graphs run these ops where no gradient passes through them.
func TestWrongGradientsAreRefused(t *testing.T) {
	for name, op := range wrongOps {
		t.Run(name, func(t *testing.T) {
			if got, err := gradientThrough(t, op.wrong); err == nil || !strings.Contains(err.Error(), "cannot train through gorgonia."+name) {
				t.Errorf("got the gradient %v and the error %v, want a refusal", got, err)
			}

			got, err := gradientThrough(t, op.advised)
			if err != nil {
				t.Fatal(err)
			}
			for i, want := range op.gradient {
				if math.Abs(got[i]-want) > 1e-12 {
					t.Fatalf("the advised form has the gradient %v, want %v", got, op.gradient)
				}
			}
		})
	}
}

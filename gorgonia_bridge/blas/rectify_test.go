package blas

import (
	"fmt"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// AddRectify is what Gorgonia makes of two nodes, with their gradients, also where
// the sum is exactly 0.
func TestAddRectify(t *testing.T) {
	for _, x := range []tensor.Shape{{3, 5}, {4, 70}, {1, 32}, {5, 1}, {2, 3, 4, 5}, {3, 2, 14, 14}, {2, 1, 40, 41}, {1, 2, 1, 1}} {
		bias, pattern := tensor.Shape{1, x[1]}, []byte{0}
		if x.Dims() == 4 {
			bias, pattern = tensor.Shape{1, x[1], 1, 1}, []byte{0, 2, 3}
		}
		for _, dt := range []tensor.Dtype{tensor.Float32, tensor.Float64} {
			what := fmt.Sprintf("%v, %v", dt, x)
			got, err := through(t, dt, x, bias, AddRectify)
			if err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			want, err := through(t, dt, x, bias, func(x, b *gorgonia.Node) (*gorgonia.Node, error) {
				sum, err := gorgonia.BroadcastAdd(x, b, nil, pattern)
				if err != nil {
					return nil, err
				}
				return gorgonia.Rectify(sum)
			})
			if err != nil {
				t.Fatalf("%s: Gorgonia: %v", what, err)
			}
			checkSame(t, what, got, want, 1e-5)
		}
	}
}

func TestAddRectifyRefuses(t *testing.T) {
	for _, s := range [][2]tensor.Shape{{{3, 5}, {1, 4}}, {{3, 5}, {5}}, {{3, 5, 2}, {1, 5, 1}}, {{2, 3, 4, 4}, {1, 3}}, {{2, 3, 4, 4}, {2, 3, 1, 1}}} {
		if _, err := through(t, tensor.Float32, s[0], s[1], AddRectify); err == nil {
			t.Errorf("%v with a bias of %v is accepted", s[0], s[1])
		}
	}
}

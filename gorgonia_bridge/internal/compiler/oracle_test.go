package compiler

import (
	"fmt"
	"math"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// likeGorgonia compares a refitted machine with a plain one, for both element types and over several passes. It
// compares the loss, the gradients and what the graph watches.
func likeGorgonia(t *testing.T, name string, build func(r *trial) *gorgonia.Node) {
	t.Helper()
	for dt, near := range map[tensor.Dtype]float64{tensor.Float32: 2e-5, tensor.Float64: 1e-13} {
		t.Run(fmt.Sprint(name, " of ", dt), func(t *testing.T) {
			plain, refitted := newTrial(t, dt, build, false), newTrial(t, dt, build, true)
			for pass := range 6 {
				want, got := plain.pass(t), refitted.pass(t)
				if len(got) != len(want) {
					t.Fatalf("pass %d: %d numbers, want %d", pass, len(got), len(want))
				}
				for i, w := range want {
					isSame := got[i] == w || (kernels.IsNaN(got[i]) && kernels.IsNaN(w))
					if !isSame && !(math.Abs(got[i]-w) <= near*max(plain.tolerance, 1)*(1+math.Abs(w))) {
						t.Fatalf("pass %d: number %d of %d is %v, want %v", pass, i, len(want), got[i], w)
					}
				}
			}
		})
	}
}

// watch adds the elements and the shape of a node to what each pass returns.
func (r *trial) watch(n *gorgonia.Node) *gorgonia.Node {
	v := new(gorgonia.Value)
	gorgonia.Read(n, v)
	r.watched = append(r.watched, func() []float64 {
		all := floats(*v)
		for _, length := range (*v).Shape() {
			all = append(all, float64(length))
		}
		return all
	})
	return n
}

// weighted returns a sum of the elements of x in which each has another gradient.
func (r *trial) weighted(x *gorgonia.Node) *gorgonia.Node {
	if x.IsScalar() {
		return must(gorgonia.Square(x))
	}
	return must(gorgonia.Sum(must(gorgonia.HadamardProd(x, r.input(x.Shape()...)))))
}

// view adds an input whose value is a view of every second column of a matrix. It is not differentiated.
func (r *trial) view(rows, columns int) *gorgonia.Node {
	whole := tensor.New(tensor.WithShape(rows, 2*columns), tensor.WithBacking(r.numbers(2*rows*columns)))
	part, _ := whole.Slice(nil, gorgonia.S(0, 2*columns, 2))
	return gorgonia.NodeFromAny(r.graph, part, gorgonia.WithName("view"))
}

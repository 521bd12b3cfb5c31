package compiler

import (
	"fmt"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

var oddShapes = []tensor.Shape{{7}, {1, 7}, {7, 1}, {5, 7}, {2, 2}, {3, 1, 5}, {1, 4, 1}, {3, 4, 5}, {2, 3, 4, 5}}

// gorgoniaRuns reports whether a plain machine can compute a graph. Gorgonia fails for many shapes with a length of 1.
func gorgoniaRuns(build func(r *trial) *gorgonia.Node) (ok bool) {
	defer func() { _ = recover() }()
	r, err := buildTrial(tensor.Float64, build)
	if err != nil {
		return false
	}

	// RunAll would panic in another goroutine.
	vm := gorgonia.NewLispMachine(r.graph, gorgonia.ExecuteFwdOnly())
	return vm.RunAll() == nil
}

func TestSlices(t *testing.T) {
	for _, shape := range oddShapes {
		for axis, n := range shape {
			for _, part := range [][]int{{0}, {n - 1}, {0, n}, {1, n}, {1, 3}, {1, n + 2}, {0, n - n%2, 2}} {
				build := func(r *trial) *gorgonia.Node {
					ranges := make([]tensor.Slice, axis+1)
					ranges[axis] = gorgonia.S(part[0], part[1:]...)
					return r.weighted(r.watch(must(gorgonia.Slice(r.input(shape...), ranges...))))
				}
				if gorgoniaRuns(build) {
					likeGorgonia(t, fmt.Sprint(part, " of axis ", axis, " of ", shape), build)
				}
			}
		}
	}

	likeGorgonia(t, "a view", func(r *trial) *gorgonia.Node {
		return r.weighted(r.watch(must(gorgonia.Slice(r.view(5, 4), gorgonia.S(1, 4)))))
	})
}

func TestSlicesThatTheUserMoves(t *testing.T) {
	likeGorgonia(t, "rows", func(r *trial) *gorgonia.Node {
		table := r.input(6, 4)
		moved, fixed := must(gorgonia.Slice(table, gorgonia.S(0))), must(gorgonia.Slice(table, gorgonia.S(2)))
		r.beforePass = func(pass int) { _ = gorgonia.UnsafeLet(moved, gorgonia.S(5-pass)) }
		return must(gorgonia.HadamardProd(moved, fixed))
	})
}

func TestConcat(t *testing.T) {
	for _, shape := range oddShapes {
		for axis := range shape {
			for _, lengths := range [][]int{{3}, {2, 3}, {1, 1}, {2, 1, 4}} {
				build := func(r *trial) *gorgonia.Node {
					var parts gorgonia.Nodes
					for _, n := range lengths {
						part := shape.Clone()
						part[axis] = n
						parts = append(parts, r.input(part...))
					}
					return r.weighted(r.watch(must(gorgonia.Concat(axis, parts...))))
				}
				if gorgoniaRuns(build) {
					likeGorgonia(t, fmt.Sprint(lengths, " along axis ", axis, " of ", shape), build)
				}
			}
		}
	}

	likeGorgonia(t, "a view", func(r *trial) *gorgonia.Node {
		return r.weighted(r.watch(must(gorgonia.Concat(1, r.input(5, 3), r.view(5, 4)))))
	})
}

func TestUpsample(t *testing.T) {
	for _, shape := range []tensor.Shape{{2, 3, 4, 5}, {1, 2, 1, 3}, {3, 1, 5, 1}} {
		for scale := 1; scale <= 3; scale++ {
			likeGorgonia(t, fmt.Sprint(scale, " times ", shape), func(r *trial) *gorgonia.Node {
				return r.weighted(r.watch(must(gorgonia.Upsample2D(r.input(shape...), scale))))
			})
		}
	}
}

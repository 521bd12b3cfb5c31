package compiler

import (
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// An op gets the elements of a view in their order, also if it is not replaced. The
// input keeps its view.
func TestViewsAreFlattened(t *testing.T) {
	columns, _ := tensor.New(tensor.WithShape(2, 4), tensor.WithBacking([]float64{1, 2, 3, 9, 4, 5, 6, 9})).Slice(nil, gorgonia.S(0, 3))
	transposed := tensor.New(tensor.WithShape(3, 2), tensor.WithBacking([]float64{1, 4, 2, 5, 3, 6}))
	if err := transposed.T(); err != nil {
		t.Fatal(err)
	}
	columnMajor := tensor.New(tensor.WithShape(2, 3), tensor.AsFortran([]float64{1, 2, 3, 4, 5, 6}))

	for name, view := range map[string]tensor.Tensor{"columns": columns, "transposed": transposed, "column-major": columnMajor} {
		for _, options := range [][]gorgonia.VMOpt{nil, {gorgonia.WithNaNWatch()}} {
			g := gorgonia.NewGraph()
			x := gorgonia.NodeFromAny(g, view)
			rows := must(gorgonia.Slice(x, gorgonia.S(0, 2)))
			largest := must(gorgonia.Max(x, 1))
			vm := gorgonia.NewTapeMachine(g, options...)
			if err := Refit(vm, nil); err != nil {
				t.Fatal(err)
			}
			if err := vm.RunAll(); err != nil {
				t.Fatalf("%s: %v", name, err)
			}

			if got, want := floats(largest.Value()), []float64{3, 6}; !slices.Equal(got, want) {
				t.Errorf("%s, %d options: the maxima of the rows are %v, want %v", name, len(options), got, want)
			}
			if got, want := floats(rows.Value()), []float64{1, 2, 3, 4, 5, 6}; !slices.Equal(got, want) {
				t.Errorf("%s, %d options: the slice is %v, want %v", name, len(options), got, want)
			}
			if x.Value() != gorgonia.Value(view) {
				t.Errorf("%s, %d options: the input has another tensor", name, len(options))
			}
		}
	}
}

// A graph may slice its batch from a view of a whole data set, which must not be copied in each pass.
func TestSliceCopiesOnlyItsPartOfAView(t *testing.T) {
	r := newTrial(t, tensor.Float32, func(r *trial) *gorgonia.Node {
		batch := must(gorgonia.Slice(r.view(50, 4), gorgonia.S(10, 13)))
		return must(gorgonia.Mul(batch, r.input(4, 2)))
	}, true)
	r.pass(t)

	isCopying := func(s step) bool { return unexported.Kind(s.node.Op()) == "sliceOp" && s.suspects != nil }
	if slices.ContainsFunc(r.program().steps, isCopying) {
		t.Error("the view is copied")
	}
}

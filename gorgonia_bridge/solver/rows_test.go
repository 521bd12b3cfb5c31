package solver

import (
	"slices"
	"strings"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
)

// The numbers are what PyTorch 2.10 makes of the same sparse gradients.
func TestAsPyTorch(t *testing.T) {
	for _, tt := range []struct {
		*Solver
		want []float64
	}{
		{NewSparseAdam(WithLearnRate(0.1), WithEps(0.01)), []float64{-0.07228231575217933, 1.1288288975621477, 2, 3, 3.8622803370080714, 4.943464433528941}},
		{NewAdaGrad(WithLearnRate(0.1)), []float64{-0.029289321876345253, 1.0875965265366947, 2, 3, 3.801360607640029, 4.90000000001}},
	} {
		p := newParam("table", tensor.Float64, 3, 2)
		copy(mustMemory(p.w).F64, []float64{0, 1, 2, 3, 4, 5})
		for _, g := range [][]float64{{1, -2, 0, 0, 0.5, 0}, {0, 0, 0, 0, 3, 1}, {-1, 0.25, 0, 0, 0, 0}} {
			copy(mustMemory(p.g).F64, g)
			if err := tt.Step([]gorgonia.ValueGrad{p}); err != nil {
				t.Fatal(err)
			}
		}
		checkClose(t, tt.String(), values(p.w), tt.want, 1e-9)
	}
}

// A named parameter says which rows of its gradient to look at.
type named struct {
	*param
	rows   rowset.Set
	packed []byte
}

func (n *named) Rows() (*rowset.Set, []byte) { return &n.rows, n.packed }

// Solvers that may skip rows neither read nor zero the others, whose gradient is a trap here.
func TestOtherRowsAreLeftAlone(t *testing.T) {
	for _, s := range []gorgonia.Solver{
		NewSGD(WithClipNorm(1)), NewAdaGrad(), NewSparseAdam(), StepperOf(gorgonia.NewVanillaSolver()), StepperOf(gorgonia.NewAdaGradSolver()),
	} {
		n := &named{param: newParam("table", tensor.Float32, 6, 2), rows: rowset.New(6, 2, 4)}
		n.rows.Insert(4, 1)
		w, g := mustMemory(n.w).F32, mustMemory(n.g).F32
		copy(g, []float32{1e30, 1e30, 1, 1, 1e30, 0, 0, 0, 1, 1, 0, 1e30})
		if err := s.Step([]gorgonia.ValueGrad{n}); err != nil {
			t.Fatal(err)
		}
		if x := w[2]; x >= 0 || !slices.Equal(w, []float32{0, 0, x, x, 0, 0, 0, 0, x, x, 0, 0}) || !slices.Equal(g, []float32{1e30, 1e30, 0, 0, 1e30, 0, 0, 0, 0, 0, 0, 1e30}) {
			t.Errorf("%v leaves weights %v and a gradient %v", s, w, g)
		}
	}
}

// Packed rows reach a solver of Gorgonia that has to take the step itself.
func TestPackedRowsForGorgonia(t *testing.T) {
	n := &named{param: newParam("table", tensor.Float32, 6, 1), rows: rowset.New(6, 1, 4), packed: mustMemory(gorgonia.NewF32(2)).Bytes()}
	n.rows.Insert(3)
	other := &param{"view", turned(t), turned(t)}
	if err := StepperOf(gorgonia.NewVanillaSolver(gorgonia.WithLearnRate(1))).Step([]gorgonia.ValueGrad{n, other}); err != nil {
		t.Fatal(err)
	}
	if w := mustMemory(n.w).F32; !slices.Equal(w, []float32{0, 0, 0, -2, 0, 0}) {
		t.Errorf("weights %v", w)
	}
}

func TestSparseAdamRefusesColumns(t *testing.T) {
	value := func() gorgonia.Value {
		return tensor.New(tensor.WithShape(3, 2), tensor.Of(tensor.Float32), tensor.AsFortran(nil))
	}
	err := NewSparseAdam().Step([]gorgonia.ValueGrad{&param{"table", value(), value()}})
	if err == nil || !strings.Contains(err.Error(), `"table" is column-major`) {
		t.Errorf("got %v", err)
	}
}

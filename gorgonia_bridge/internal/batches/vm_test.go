package batches

import (
	"slices"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The machine of Ring.VM writes a gradient in place while it is zero, and adds to it otherwise.
func TestRingVMWritesGradientsInPlace(t *testing.T) {
	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float32, G.WithShape(2, 3), G.WithName("x"), G.WithInit(G.Ones()))
	w := G.NewMatrix(g, G.Float32, G.WithShape(3, 4), G.WithName("w"), G.WithInit(G.Ones()))
	if _, err := G.Grad(G.Must(G.Sum(G.Must(G.Mul(x, w)))), w); err != nil {
		t.Fatal(err)
	}
	vm := G.NewTapeMachine(g, new(Ring).VM(w))
	defer vm.Close()

	var gradient []float32
	pass := func(when string, want float32, wantInPlace bool) {
		t.Helper()
		if err := vm.RunAll(); err != nil {
			t.Fatal(err)
		}
		vm.Reset()

		value, _ := w.Grad()
		gradient = value.(*tensor.Dense).Float32s()
		inPlace := &gradient[0] == &w.Deriv().Value().(*tensor.Dense).Float32s()[0]
		if slices.Min(gradient) != want || slices.Max(gradient) != want || inPlace != wantInPlace {
			t.Errorf("%s: gradient %v, in place: %v; want %v, %v", when, gradient, inPlace, want, wantInPlace)
		}
	}

	pass("first pass", 2, false)
	clear(gradient)
	pass("after a step", 2, true)
	pass("accumulating", 4, false)
	clear(gradient)
	pass("after another step", 2, true)

	clear(gradient)
	other := G.NewTapeMachine(g)
	defer other.Close()
	pass("beside another machine", 2, false)
}

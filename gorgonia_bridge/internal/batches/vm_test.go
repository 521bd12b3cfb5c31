package batches

import (
	"slices"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// withNoise has dropout and a random node.
func withNoise(p *process) G.Nodes {
	building.Lock()
	g := G.NewGraph()
	m := &mlp{process: p, x: p.input(g, "x", 5), y: p.input(g, "y", 2), xs: dataOf(5), ys: dataOf(2)}
	m.weights = G.Nodes{p.weight(g, "in", 5, 3), p.weight(g, "out", 3, 2)}
	hidden := G.Must(G.Dropout(layerOf(m.x, m.weights[0]), 0.5))
	hidden = G.Must(G.Add(hidden, G.GaussianRandomNode(g, G.Float64, 0, 0.1, p.rows, 3)))
	m.vm = machineFor(errorOf(layerOf(hidden, m.weights[1]), m.y), p.vm, m.weights...)
	building.Unlock()

	s := p.solver(adam())
	for range p.epochs(programEpochs) {
		m.epoch(s, m.weights...)
	}
	return m.weights
}

func TestRandomOperationsFollowTheSeedAndTheStep(t *testing.T) {
	program := divided(12, withNoise)
	want := aloneWeights(t, program)
	if slices.Equal(aloneWeights(t, program, withSeed(1)), want) {
		t.Error("another seed trains the same model")
	}

	ringtest.NeedTier(t, ringtest.Merge)
	testThroughFaults(t, program, want)
}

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
	pass("second pass, after which the machine knows what the program keeps", 2, false)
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

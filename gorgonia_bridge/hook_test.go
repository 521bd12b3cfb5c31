package bridge

import (
	"cmp"
	"fmt"
	"io"
	"log"
	"math"
	"slices"
	"strings"
	"testing"

	"gonum.org/v1/gonum/blas/gonum"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// aimed returns the names of the parameters of which the gradient was computed
// where it belongs.
func aimed(w *worker) []string {
	var names []string
	for i, p := range w.params {
		if d := w.bridge.gradients.homes.Current(i); d != nil && p.Deriv().Value().Uintptr() == d.Uintptr() {
			names = append(names, p.Name())
		}
	}
	return names
}

// The products that are gradients are written to the arenas at once, in every
// step; whatever else the machine computes is not.
func TestProductsGoHome(t *testing.T) {
	for _, dtype := range []tensor.Dtype{tensor.Float32, tensor.Float64} {
		ws := pair(t, netOptions{dtype: dtype})
		onBoth(t, ws, func(i int, w *worker) error {
			for step := range 4 {
				w.fill(6*step+3*i, 6*step+3*i+3)
				if err := w.vm.RunAll(); err != nil {
					return err
				}
				if got := aimed(w); !slices.Equal(got, []string{"w0", "w1"}) {
					return fmt.Errorf("step %d: %v were computed at home, want w0 and w1", step, got)
				}
				if err := w.solver.Step(gorgonia.NodesToValueGrads(w.params)); err != nil {
					return err
				}
				w.vm.Reset()
			}
			return nil
		})
		equalEnds(t, ws)
	}
}

// Refitted or not, passes that add up and passes that are forgotten come to the same
// bits.
func TestRefittingChangesNoBit(t *testing.T) {
	var hashes []string
	for _, refitted := range []bool{true, false} {
		ws := pair(t, netOptions{dtype: tensor.Float32, sine: true})
		onBoth(t, ws, func(i int, w *worker) error {
			if !refitted {
				w.vm = plainMachine(t, w)
			}
			for step := range 6 {
				if step == 2 { // a pass that does not count
					w.fill(0, 3)
					if err := w.vm.RunAll(); err != nil {
						return err
					}
					w.bridge.Forget()
					w.vm.Reset()
				}
				if step%2 == 1 {
					w.fill(20, 23)
					if err := w.bridge.NoSync(w.vm.RunAll); err != nil {
						return err
					}
					w.vm.Reset()
				}
				if err := w.pass(6*step+3*i, 6*step+3*i+3, w.solver); err != nil {
					return err
				}
			}
			return nil
		})
		equalEnds(t, ws)
		hashes = append(hashes, ws[0].bridge.ParamsHash())
	}
	if hashes[0] != hashes[1] {
		t.Error("the weights differ")
	}
}

// A gradient that the graph goes on to use stays in the machine's memory: the
// all-reduce might write over it.
func TestGradientsThatAreUsedStay(t *testing.T) {
	w := pair(t, netOptions{dtype: tensor.Float32})[0]
	gorgonia.Must(gorgonia.Sum(gorgonia.Must(gorgonia.Square(w.params[0].Deriv()))))
	w.bridge.hook.machines = 0
	w.machine(t, w.bridge)
	w.fill(0, 3)
	if err := w.bridge.NoSync(w.vm.RunAll); err != nil {
		t.Fatal(err)
	}
	if got := aimed(w); !slices.Equal(got, []string{"w1"}) {
		t.Errorf("%v were computed at home, want w1", got)
	}
}

// plainMachine makes one that is as Gorgonia has it, but for the engine.
func plainMachine(t *testing.T, w *worker) gorgonia.VM {
	building.Lock()
	defer building.Unlock()
	vm := gorgonia.NewTapeMachine(w.graph, gorgonia.BindDualValues(w.params...), gorgonia.WithEngine(w.bridge.hook.engine))
	t.Cleanup(func() { vm.Close() })
	return vm
}

// Of two machines that may run at once, none writes to the arenas on its own.
func TestTwoMachinesDoNotGoHome(t *testing.T) {
	w := pair(t, netOptions{dtype: tensor.Float32})[0]
	w.machine(t, w.bridge)
	w.fill(0, 3)
	if err := w.bridge.NoSync(w.vm.RunAll); err != nil {
		t.Fatal(err)
	}
	if got := aimed(w); len(got) > 0 {
		t.Errorf("%v were computed at home", got)
	}
}

// Options after VM may replace the engine and the logger, by which the machine is taken over.
func TestLaterOptionsChangeNoGradient(t *testing.T) {
	w := pair(t, netOptions{dtype: tensor.Float32, sine: true})[0]
	want := gradientsAfterPass(t, w)

	for name, option := range map[string]gorgonia.VMOpt{
		"WithEngine": gorgonia.WithEngine(blas.Engine{}),
		"WithLogger": gorgonia.WithLogger(log.New(io.Discard, "", 0)),
	} {
		building.Lock()
		w.start(t, w.bridge.VM(), option)
		building.Unlock()

		for pass := range 2 {
			w.bridge.Forget()
			w.vm.Reset()
			if got := gradientsAfterPass(t, w); !slices.Equal(got, want) {
				t.Errorf("%s, pass %d: the gradients are %v, want %v", name, pass, got, want)
			}
		}
	}
}

func gradientsAfterPass(t *testing.T, w *worker) []float64 {
	t.Helper()
	w.fill(0, 3)
	if err := w.bridge.NoSync(w.vm.RunAll); err != nil {
		t.Fatal(err)
	}
	return gradientsOf(w)
}

// layersOf returns the first and the last product of the forward pass.
func layersOf(w *worker) (hidden, last *gorgonia.Node) {
	for _, n := range w.graph.AllNodes() {
		if unexported.Kind(n.Op()) == "linAlgBinOp" && n.Deriv() != nil {
			hidden, last = cmp.Or(hidden, n), n
		}
	}
	return hidden, last
}

// TestVMLeavesReadableWhatTheRuleSays also checks that Pruned keeps its outputs, and that no later pass overwrites them.
func TestVMLeavesReadableWhatTheRuleSays(t *testing.T) {
	w := pair(t, netOptions{dtype: tensor.Float32})[0]
	hidden, scores := layersOf(w)
	gradientsAfterPass(t, w)
	if !readable.IsStandIn(hidden.Value()) || readable.IsStandIn(scores.Value()) {
		t.Errorf("the hidden layer is a %T, and the scores are a %T", hidden.Value(), scores.Value())
	}

	building.Lock()
	pruned, err := Pruned(w.graph, w.params, hidden)
	must(err)
	w.start(t, pruned, w.bridge.VM())
	building.Unlock()

	var kept []gorgonia.Value
	var copies [][]float32
	for pass := range 6 {
		w.fill(3*pass, 3*pass+3)
		must(w.bridge.NoSync(w.vm.RunAll))
		w.vm.Reset()
		if pass >= 3 { // a program may begin to keep values at any time
			kept = append(kept, hidden.Value(), scores.Value())
			copies = append(copies, slices.Clone(hidden.Value().Data().([]float32)), slices.Clone(scores.Value().Data().([]float32)))
		}
	}
	for i, v := range kept {
		if !slices.Equal(v.Data().([]float32), copies[i]) {
			t.Errorf("a later pass has overwritten value %d", i)
		}
	}
}

// A plain machine that is created in the middle of a step adds to the gradients before the hook can see it.
func TestGradientOfAPlainMachineCounts(t *testing.T) {
	w := pair(t, netOptions{dtype: tensor.Float64})[0]
	once := gradientsAfterPass(t, w)
	w.bridge.Forget()
	w.vm.Reset()

	building.Lock()
	plain := gorgonia.NewTapeMachine(w.graph, gorgonia.BindDualValues(w.params...))
	building.Unlock()
	defer plain.Close()
	must(plain.RunAll())
	for i, got := range gradientsAfterPass(t, w) {
		if math.Abs(got-2*once[i]) > 1e-12 {
			t.Fatalf("element %d is %v after two passes, and %v after one", i, got, once[i])
		}
	}
}

// Stats names the line that is missing.
func TestHints(t *testing.T) {
	defer gorgonia.Use(gorgonia.WhichBLAS())
	gorgonia.Use(gonum.Implementation{})
	w := pair(t, netOptions{dtype: tensor.Float32})[0]
	if got := w.bridge.Stats().String(); !strings.HasSuffix(got, "; faster with gorgonia.Use(blas.Implementation{})") {
		t.Error(got)
	}
	gorgonia.Use(blas.Implementation{})
	if got := w.bridge.Stats().Hint; got != "" {
		t.Errorf("faster with %s", got)
	}
	w.bridge.hook.machines = 0
	if got := w.bridge.Stats().Hint; got != "gorgonia.NewTapeMachine(g, b.VM())" {
		t.Errorf("faster with %s", got)
	}
}

// Who looks at the node of a gradient after Close finds a value.
func TestCloseLeavesGradientNodes(t *testing.T) {
	w := pair(t, netOptions{dtype: tensor.Float32})[0]
	w.fill(0, 3)
	if err := w.bridge.NoSync(w.vm.RunAll); err != nil {
		t.Fatal(err)
	}
	if len(aimed(w)) == 0 {
		t.Fatal("nothing is aimed")
	}
	before := gradientsOf(w)
	w.bridge.Close()
	if got := w.params[0].Deriv().Value().Data().([]float32)[0]; float64(got) != before[0] {
		t.Errorf("the gradient of w0 begins with %v, want %v", got, before[0])
	}
	if len(aimed(w)) != 0 {
		t.Error("a node still has the memory of an arena")
	}
}

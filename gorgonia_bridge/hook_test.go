package bridge

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"gonum.org/v1/gonum/blas/gonum"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// aimed returns the names of the parameters of which the gradient was computed
// where it belongs.
func aimed(w *worker) []string {
	var names []string
	for i, p := range w.params {
		if d := w.bridge.gradients.homes.Current(i); d != nil && p.Deriv().Value() == gorgonia.Value(d) {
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

// A gradient that the graph goes on to use stays where Gorgonia puts it: another
// op might write over it.
func TestGradientsThatAreUsedStay(t *testing.T) {
	w := pair(t, netOptions{dtype: tensor.Float32})[0]
	gorgonia.Must(gorgonia.Square(w.params[0].Deriv()))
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
	vm := gorgonia.NewTapeMachine(w.graph, w.bridge.VM(), func(gorgonia.VM) { w.bridge.hook.unfitted.Store(nil) })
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

// With another engine, which does not know what is at home, the machine adds
// gradients up as ever.
func TestAnotherEngineIsNotRefitted(t *testing.T) {
	w := pair(t, netOptions{dtype: tensor.Float32, sine: true})[0]
	want := gradientsAfterPass(t, w)
	w.bridge.Forget()
	w.vm.Reset()
	w.bridge.hook.machines = 0
	building.Lock()
	w.start(t, w.bridge.VM(), gorgonia.WithEngine(blas.Engine{}))
	building.Unlock()
	w.bridge.gradients.rebind()
	if got := gradientsAfterPass(t, w); !slices.Equal(got, want) || len(aimed(w)) > 0 {
		t.Errorf("the gradients are %v, want %v; at home are %v", got, want, aimed(w))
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

package solver

import (
	"fmt"
	"math"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// TestTinyGradients checks that the solvers that divide by the gradients' size take the same steps if the gradients
// and eps are scaled down together.
func TestTinyGradients(t *testing.T) {
	const eps = 0x1p-20
	for name, newSolver := range map[string]func(scale float64) gorgonia.Solver{
		"Adam":       func(s float64) gorgonia.Solver { return NewAdam(WithEps(eps * s)) },
		"SparseAdam": func(s float64) gorgonia.Solver { return NewSparseAdam(WithEps(eps * s)) },
		"LAMB":       func(s float64) gorgonia.Solver { return NewLAMB(WithEps(eps * s)) },
		"LARS":       func(float64) gorgonia.Solver { return NewLARS(WithWeightDecay(0)) },
		"RMSProp":    func(s float64) gorgonia.Solver { return NewRMSProp(WithEps(eps * s * s)) },
		"AdaGrad":    func(s float64) gorgonia.Solver { return NewAdaGrad(WithEps(eps * s * s)) },
		"Gorgonia's Adam": func(s float64) gorgonia.Solver {
			return StepperOf(gorgonia.NewAdamSolver(gorgonia.WithEps(eps * s)))
		},
		"Gorgonia's RMSProp": func(s float64) gorgonia.Solver {
			return StepperOf(gorgonia.NewRMSPropSolver(gorgonia.WithEps(eps * s * s)))
		},
	} {
		for dt, scales := range map[tensor.Dtype][]float64{
			tensor.Float32: {0x1p-54, 0x1p-58},
			tensor.Float64: {0x1p-66, 0x1p-300, 0x1p-501},
		} {
			want := weightsAfter(t, newSolver(1), dt, 1)
			for _, scale := range scales {
				got := weightsAfter(t, newSolver(scale), dt, scale)
				checkClose(t, fmt.Sprintf("%s, %v, gradients of %g", name, dt, scale), got, want, 1e-6)
			}
		}
	}
}

// weightsAfter takes some steps with gradients of about the given size. The assembly and Go each get some weights.
func weightsAfter(t *testing.T, s gorgonia.Solver, dt tensor.Dtype, scale float64) []float64 {
	t.Helper()
	p := newParam("w", dt, 3, 4)
	w, g := mustMemory(p.w), mustMemory(p.g)
	for i := range w.Len() {
		w.Set(i, 1)
	}

	for step := range 5 {
		for i := range g.Len() {
			g.Set(i, scale*(2+math.Sin(float64(i+step))))
		}
		if err := s.Step(model{p}.valueGrads()); err != nil {
			t.Fatal(err)
		}
	}
	return values(p.w)
}

// TestUsualEpsFlushes checks that the usual values of eps keep denormal numbers out of the state.
func TestUsualEpsFlushes(t *testing.T) {
	for _, divisor := range []float64{1, 1e-8, 1e-10} {
		a, b := limitsFor[float32](divisor), limitsFor[float64](divisor)
		if min(a.value, a.square, a.root*a.root) < 0x1p-126 || min(b.value, b.square, b.root*b.root) < 0x1p-1022 {
			t.Errorf("the limits for %g are %v and %v, want normal numbers", divisor, a, b)
		}
	}
}

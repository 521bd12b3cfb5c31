package solver

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// Gorgonia's solvers that have an adapter, with the options that they know.
var adapted = []struct {
	name string
	make func(...gorgonia.SolverOpt) gorgonia.Solver
	opts []gorgonia.SolverOpt
}{
	{"Vanilla", func(o ...gorgonia.SolverOpt) gorgonia.Solver { return gorgonia.NewVanillaSolver(o...) }, nil},
	{"Momentum", func(o ...gorgonia.SolverOpt) gorgonia.Solver { return gorgonia.NewMomentum(o...) }, []gorgonia.SolverOpt{gorgonia.WithMomentum(0.8)}},
	{"RMSProp", func(o ...gorgonia.SolverOpt) gorgonia.Solver { return gorgonia.NewRMSPropSolver(o...) }, []gorgonia.SolverOpt{gorgonia.WithRho(0.9), gorgonia.WithEps(1e-6)}},
	{"AdaGrad", func(o ...gorgonia.SolverOpt) gorgonia.Solver { return gorgonia.NewAdaGradSolver(o...) }, nil},
	{"Adam", func(o ...gorgonia.SolverOpt) gorgonia.Solver { return gorgonia.NewAdamSolver(o...) }, []gorgonia.SolverOpt{gorgonia.WithBeta1(0.8), gorgonia.WithBeta2(0.99), gorgonia.WithEps(1e-6)}},
}

var regularisers = []struct {
	name string
	opt  gorgonia.SolverOpt
}{
	{"L1", gorgonia.WithL1Reg(0.02)},
	{"L2", gorgonia.WithL2Reg(0.03)},
	{"clip", gorgonia.WithClip(0.2)},
	{"batch", gorgonia.WithBatchSize(3)},
	{"rate", gorgonia.WithLearnRate(0.01)},
}

// compareSteps lets Gorgonia's own Step and the adapter train equal models, with equal
// gradients, and reports where weights differ.
func compareSteps(t *testing.T, what string, newModel func(tensor.Dtype, uint64) model, dt tensor.Dtype, steps int, theirs gorgonia.Solver, ours gorgonia.Solver, change func(step int, m model)) {
	t.Helper()
	a, b := newModel(dt, 1), newModel(dt, 1)
	for _, m := range []model{a, b} {
		setFirst(m[0].w, 0) // which has a sign for L1, or none
		setFirst(m[4].w, 0)
	}
	before := a.weights()
	for step := range steps {
		a.setGrads(step)
		for i, p := range b {
			copyValue(p.g, a[i].g)
		}
		if change != nil {
			change(step, a)
			change(step, b)
		}
		if err := theirs.Step(a.valueGrads()); err != nil {
			t.Fatal(err)
		}
		if err := ours.Step(b.valueGrads()); err != nil {
			t.Fatal(err)
		}
	}
	limit := 1e-13
	if dt == tensor.Float32 {
		limit = 1e-6
	}
	checkClose(t, fmt.Sprintf("%s, %v", what, dt), b.weights(), a.weights(), limit)
	if slices.Equal(before, a.weights()) {
		t.Errorf("%s, %v: no weight has moved", what, dt)
	}
	for i, p := range b {
		if g := values(p.g); slices.ContainsFunc(g, func(x float64) bool { return x != 0 }) {
			t.Errorf("%s, %v: the gradient of parameter %d is not zeroed", what, dt, i)
		}
	}
}

// An adapter moves tensors and scalars as Gorgonia's own Step does, with every
// set of options.
func TestAdaptersMoveAsGorgonia(t *testing.T) {
	for _, s := range adapted {
		for set := range 1 << len(regularisers) {
			what, opts := s.name, slices.Clone(s.opts)
			for i, r := range regularisers {
				if set>>i&1 == 1 {
					what, opts = what+", "+r.name, append(opts, r.opt)
				}
			}
			size := shortModel
			if set == 0 || set == 1<<len(regularisers)-1 {
				size = newModel
			}
			for _, dt := range dtypes {
				compareSteps(t, what, size, dt, 12, s.make(opts...), StepperOf(s.make(opts...)), nil)
			}
		}
	}
}

// Options that are changed between steps, as a schedule does it, are those of the
// next one.
func TestAdapterFollowsOptions(t *testing.T) {
	for _, s := range adapted {
		theirs, inner := s.make(), s.make()
		compareSteps(t, s.name, shortModel, tensor.Float32, 30, theirs, StepperOf(inner), func(step int, _ model) {
			for _, x := range []gorgonia.Solver{theirs, inner} {
				gorgonia.WithLearnRate(0.1 / float64(step+1))(x)
			}
		})
	}
}

// The solver itself can go on where its adapter has been, and the other way round:
// both keep the same in the same place.
func TestAdaptersTakeTurns(t *testing.T) {
	for _, s := range adapted {
		for _, dt := range dtypes {
			inner := s.make(s.opts...)
			compareSteps(t, s.name, shortModel, dt, 30, s.make(s.opts...), &turns{inner, StepperOf(inner), 0}, nil)
		}
	}
}

type turns struct {
	a, b  gorgonia.Solver
	steps int
}

func (s *turns) Step(model []gorgonia.ValueGrad) error {
	if s.steps++; s.steps/3%2 == 0 {
		return s.a.Step(model)
	}
	return s.b.Step(model)
}

// A gradient that is not finite does to a weight what it does in Gorgonia, and
// nothing to others.
func TestAdaptersTakeWhatIsNotFinite(t *testing.T) {
	for _, s := range adapted {
		for _, clip := range []bool{false, true} {
			opts := slices.Clone(s.opts)
			if clip {
				opts = append(opts, gorgonia.WithClip(0.5))
			}
			for _, dt := range dtypes {
				a, b := shortModel(dt, 1), shortModel(dt, 1)
				theirs, ours := s.make(opts...), StepperOf(s.make(opts...))
				for step := range 4 {
					for _, m := range []model{a, b} {
						for _, p := range m {
							fill(p.g, rand.New(rand.NewPCG(uint64(step), 1)), 1)
						}
						if step == 1 {
							for i, x := range []float64{math.NaN(), math.Inf(1), math.Inf(-1)} {
								mustMemory(m[2].g).Set(5+i, x)
								mustMemory(m[3].g).Set(i, x)
							}
							setFirst(m[4].g, math.Inf(1))
						}
					}
					if err := theirs.Step(a.valueGrads()); err != nil {
						t.Fatal(err)
					}
					if err := ours.Step(b.valueGrads()); err != nil {
						t.Fatal(err)
					}
				}
				got, want := b.weights(), a.weights()
				for i, x := range want {
					if y := got[i]; !(math.IsNaN(x) && math.IsNaN(y) || x == y || math.Abs(x-y) < 1e-6) {
						t.Errorf("%s, clip %t, %v: weight %d is %v, Gorgonia's %v", s.name, clip, dt, i, y, x)
					}
				}
			}
		}
	}
}

// After the first step nothing is allocated.
func TestAdaptersAllocateNothing(t *testing.T) {
	for _, s := range adapted {
		for _, dt := range dtypes {
			m, ours := newModel(dt, 1), StepperOf(s.make(gorgonia.WithClip(1), gorgonia.WithL2Reg(0.01)))
			m.train(t, ours, 0, 1)
			model := m.valueGrads()
			if n := testing.AllocsPerRun(20, func() {
				if err := ours.Step(model); err != nil {
					t.Fatal(err)
				}
			}); n != 0 {
				t.Errorf("%s, %v: %v allocations in a step", s.name, dt, n)
			}
		}
	}
}

// Solvers of which nothing is known are left as they are.
func TestStepperOf(t *testing.T) {
	own := NewAdam()
	for _, s := range []Stepper{own, struct{ *Solver }{own}} {
		if StepperOf(s) != s {
			t.Errorf("a %T does not make its own steps", s)
		}
	}
	for _, s := range []gorgonia.Solver{nil, gorgonia.NewBarzilaiBorweinSolver(), gorgonia.NewAdamW(), (*gorgonia.AdamSolver)(nil), &turns{}} {
		if got := StepperOf(s); got != nil {
			t.Errorf("the steps of %T are made by %T", s, got)
		}
	}
}

// The kernels in use for Gorgonia's solvers give the bits of the plain ones, at
// all lengths and offsets, with and without options for the gradient.
func TestNativeKernels(t *testing.T) {
	testNativeKernels(t, &native32)
	testNativeKernels(t, &native64)
}

func testNativeKernels[T float](t *testing.T, nativeInUse *nativeKernels[T]) {
	plain := plainNative[T]()
	for seed := range uint64(400) {
		rng := rand.New(rand.NewPCG(seed, 1))
		n, at := rng.IntN(70), rng.IntN(8)
		in := make([][]T, 4)
		for i := range in {
			in[i] = make([]T, at+n)[at:]
			for j := range in[i] {
				in[i][j] = sample[T](rng)
			}
		}
		for j, x := range in[3] {
			in[3][j] = T(math.Abs(float64(x)))
		}
		f := updateRule{batch: 1, clip: math.Inf(1), eta: rng.Float64(), eps: 1e-8, beta1: rng.Float64(), beta2: rng.Float64(), bias: [2]float64{0.1, 0.01}}
		if seed%2 == 0 {
			f.l1, f.l2, f.batch, f.clip = rng.Float64(), rng.Float64(), 1+rng.Float64(), 1
		}
		for f.rule = ruleSGD; f.rule <= ruleAdam; f.rule++ {
			c := newNativeCoef[T](&f)
			if seed%3 == 0 { // limits that many samples are below
				c.least = limits[T]{value: 0.1, square: 0.2, root: 0.3}
			}
			got, want := cloneAll(in), cloneAll(in)
			nativeInUse.apply(f.rule, got[0], got[1], [2][]T{got[2], got[3]}, &c)
			plain.apply(f.rule, want[0], want[1], [2][]T{want[2], want[3]}, &c)
			for i := range got {
				if !slices.EqualFunc(got[i], want[i], sameBits) {
					t.Fatalf("seed %d, rule %d, %d elements: slice %d is\n%v, plain\n%v", seed, f.rule, n, i, got[i], want[i])
				}
			}
		}
	}
}

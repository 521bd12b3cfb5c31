package solver

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
	"unsafe"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// largeModel is the perceptron 784-512-512-512-512-10: 1.2 million parameters.
func largeModel() model {
	var m model
	widths := []int{784, 512, 512, 512, 512, 10}
	rng := rand.New(rand.NewPCG(1, 1))
	for i, w := range widths[1:] {
		m = append(m, newParam("w"+string(rune('0'+i)), tensor.Float32, widths[i], w), newParam("b"+string(rune('0'+i)), tensor.Float32, 1, w))
	}
	for _, p := range m {
		fill(p.w, rng, 0.05)
	}
	return m
}

// A bout is one solver that trains the large model.
type bout struct {
	model  model
	solver gorgonia.Solver
	grads  []gorgonia.Value
	times  []time.Duration
}

func newBout(s gorgonia.Solver) *bout {
	b := &bout{model: largeModel(), solver: s}
	rng := rand.New(rand.NewPCG(2, 2))
	for _, p := range b.model {
		g := newParam("", tensor.Float32, p.w.Shape()...).g
		fill(g, rng, 0.01)
		b.grads = append(b.grads, g)
	}
	return b
}

// step times one Step; its gradients are new.
func (b *bout) step(t testing.TB) {
	for i, p := range b.model {
		copyValue(p.g, b.grads[i])
	}
	model := b.model.valueGrads()
	start := time.Now()
	if err := b.solver.Step(model); err != nil {
		t.Fatal(err)
	}
	b.times = append(b.times, time.Since(start))
}

func (b *bout) median() time.Duration {
	slices.Sort(b.times)
	return b.times[len(b.times)/2]
}

// BenchmarkAgainstGorgonia lets our solver, Gorgonia's and the adapter for that
// take turns, so that all see the same machine, and reports the medians.
func BenchmarkAgainstGorgonia(b *testing.B) {
	for _, tt := range []struct {
		name   string
		ours   func() *Solver
		theirs func() gorgonia.Solver
	}{
		{"solver=Adam", func() *Solver { return NewAdam() }, func() gorgonia.Solver { return gorgonia.NewAdamSolver() }},
		{"solver=Momentum", func() *Solver { return NewMomentum() }, func() gorgonia.Solver { return gorgonia.NewMomentum() }},
		{"solver=SGD", func() *Solver { return NewSGD() }, func() gorgonia.Solver { return gorgonia.NewVanillaSolver() }},
		{"solver=RMSProp", func() *Solver { return NewRMSProp() }, func() gorgonia.Solver { return gorgonia.NewRMSPropSolver() }},
	} {
		b.Run(tt.name, func(b *testing.B) {
			ours, theirs, adapted := newBout(tt.ours()), newBout(tt.theirs()), newBout(StepperOf(tt.theirs()))
			for b.Loop() {
				ours.step(b)
				theirs.step(b)
				adapted.step(b)
			}
			b.ReportMetric(ours.median().Seconds()*1e3, "ms/ours")
			b.ReportMetric(theirs.median().Seconds()*1e3, "ms/gorgonia")
			b.ReportMetric(adapted.median().Seconds()*1e3, "ms/adapter")
			b.ReportMetric(0, "ns/op")
			checkClose(b, "weights", ours.model.weights(), theirs.model.weights(), 1e-6*math.Sqrt(float64(len(ours.times))))
			checkClose(b, "weights of the adapter", adapted.model.weights(), theirs.model.weights(), 1e-6)
		})
	}
}

// BenchmarkKernels times the loops in Go and those in use, for one block of a parameter.
func BenchmarkKernels(b *testing.B) {
	benchmarkKernels(b, "go", plain[float32](), plainNative[float32]())
	benchmarkKernels(b, "best", kernels32, native32)
	benchmarkKernels(b, "go", plain[float64](), plainNative[float64]())
	benchmarkKernels(b, "best", kernels64, native64)
}

func benchmarkKernels[T float](b *testing.B, level string, own kernels[T], native nativeKernels[T]) {
	var w, g, m, v, u [block]T
	for i := range g {
		g[i] = T(i%7) - 2.5
	}

	c := coef[T]{scale: 1, clip: 2, rate: 1e-6, keep: 1, beta1: 0.9, new1: 0.1, beta2: 0.99, new2: 0.01, eps: 1e-8}
	calls := map[string]func(){
		"sgd":      func() { own.sgd(w[:], g[:], c) },
		"momentum": func() { own.momentum(w[:], g[:], m[:], c) },
		"nesterov": func() { own.nesterov(w[:], g[:], m[:], c) },
		"rmsprop":  func() { own.rmsprop(w[:], g[:], v[:], c) },
		"adam":     func() { own.adam(w[:], g[:], m[:], v[:], c) },
		"lamb":     func() { own.lamb(u[:], w[:], g[:], m[:], v[:], c) },
		"peak":     func() { own.peak(g[:]) },
		"squares":  func() { own.squares(g[:]) },
	}
	for r, name := range []string{ruleSGD: "sgd", ruleMomentum: "momentum", ruleRMSProp: "rmsprop", ruleAdam: "adam"} {
		for _, batch := range []float64{1, 100} {
			c := newNativeCoef[T](&updateRule{
				rule: rule(r), batch: batch, clip: math.Inf(1), eta: 1e-6, eps: 1e-8, beta1: 0.9, beta2: 0.99, new2: 0.01, bias: [2]float64{1, 1},
			})
			calls[fmt.Sprintf("gorgonia-%s-batch%v", name, batch)] = func() { native.apply(rule(r), w[:], g[:], [2][]T{m[:], v[:]}, &c) }
		}
	}

	for _, op := range slices.Sorted(maps.Keys(calls)) {
		b.Run(fmt.Sprintf("op=%s/type=%T/level=%s", op, T(0), level), func(b *testing.B) {
			clear(m[:])
			clear(v[:])
			b.SetBytes(int64(unsafe.Sizeof(g)))
			call := calls[op]
			for b.Loop() {
				call()
			}
		})
	}
}

// BenchmarkStep is every solver with the options of the tests, and all that
// looks at the whole gradient first.
func BenchmarkStep(b *testing.B) {
	for name, newSolver := range solvers {
		b.Run("solver="+name, func(b *testing.B) {
			bout := newBout(newSolver(WithClipNorm(1), WithLearnRate(0.0001)))
			elements := 0
			for _, p := range bout.model {
				elements += mustMemory(p.w).Len()
			}
			b.SetBytes(int64(4 * elements))
			b.ReportAllocs()
			for b.Loop() {
				bout.step(b)
			}
			b.ReportMetric(bout.median().Seconds()*1e3, "ms/median")
		})
	}
}

package engine

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

var options = []gorgonia.SolverOpt{gorgonia.WithL1Reg(0.01), gorgonia.WithL2Reg(0.02), gorgonia.WithBatchSize(3), gorgonia.WithClip(0.3)}

var solvers = map[string]func() gorgonia.Solver{
	"vanilla":  func() gorgonia.Solver { return gorgonia.NewVanillaSolver(options...) },
	"momentum": func() gorgonia.Solver { return gorgonia.NewMomentum(options...) },
	"rmsprop":  func() gorgonia.Solver { return gorgonia.NewRMSPropSolver(options...) },
	"adam":     func() gorgonia.Solver { return gorgonia.NewAdamSolver(options...) },
	"adagrad":  func() gorgonia.Solver { return gorgonia.NewAdaGradSolver(options...) },
}

func TestSolversGiveTheSameWithTheEngine(t *testing.T) {
	// On ARM the compiler fuses the multiplications and additions of the standard engine.
	tolerance := 0.0
	if runtime.GOARCH != "amd64" {
		tolerance = 1e-6
	}

	for name, newSolver := range solvers {
		for _, dt := range []tensor.Dtype{tensor.Float32, tensor.Float64} {
			for _, length := range []int{1, 2, 37, kernels.Chunk + 5} {
				want := trainWith(t, gorgonia.StandardEngine{}, newSolver(), dt, length)
				got := trainWith(t, Engine{}, newSolver(), dt, length)
				for i := range length {
					if !(math.Abs(got.At(i)-want.At(i)) <= tolerance) {
						t.Fatalf("%s, %d of %v: weight %d is %v, want %v", name, length, dt, i, got.At(i), want.At(i))
					}
				}
			}
		}
	}
}

// trainWith makes some steps with random gradients, of which the first element is always 0.
func trainWith(t *testing.T, e tensor.Engine, s gorgonia.Solver, dt tensor.Dtype, length int) array.Array {
	r := rand.New(rand.NewPCG(1, 2))
	draw := func() *tensor.Dense {
		d := tensor.New(tensor.Of(dt), tensor.WithShape(1, length), tensor.WithEngine(e))
		for i := range length {
			array.Over(d.Raw, int(dt.Size())).Set(i, 3*r.NormFloat64())
		}
		clear(d.Raw[:dt.Size()])
		return d
	}

	w := gorgonia.NodeFromAny(gorgonia.NewGraph(), draw())
	for range 4 {
		gorgonia.WithGrad(draw())(w)
		if err := s.Step([]gorgonia.ValueGrad{w}); err != nil {
			t.Fatal(err)
		}
	}
	weights, _ := array.Of(w.Value())
	return weights
}

// TestClampAndSignGiveTheSameWithTheEngine has special numbers, and ranges that are left to the standard engine.
func TestClampAndSignGiveTheSameWithTheEngine(t *testing.T) {
	x := kernelstest.Awkward[float64](rand.New(rand.NewPCG(3, 4)), 101)
	for name, f := range map[string]func(a tensor.Tensor) (tensor.Tensor, error){
		"Sign":            func(a tensor.Tensor) (tensor.Tensor, error) { return tensor.Sign(a) },
		"Clamp":           func(a tensor.Tensor) (tensor.Tensor, error) { return tensor.Clamp(a, -0.5, 0.5) },
		"Clamp in place":  func(a tensor.Tensor) (tensor.Tensor, error) { return tensor.Clamp(a, -2.0, 2.0, tensor.UseUnsafe()) },
		"Clamp above 0":   func(a tensor.Tensor) (tensor.Tensor, error) { return tensor.Clamp(a, 0.0, 2.0) },
		"Clamp backwards": func(a tensor.Tensor) (tensor.Tensor, error) { return tensor.Clamp(a, 1.0, -1.0) },
	} {
		var operands, results [2]tensor.Tensor
		for i, e := range []tensor.Engine{standard, Engine{}} {
			operands[i] = tensor.New(tensor.WithBacking(slices.Clone(x)), tensor.WithEngine(e))
			var err error
			if results[i], err = f(operands[i]); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		if !sameTensor(results[1], results[0]) || !sameTensor(operands[1], operands[0]) {
			t.Errorf("%s yields %v, want %v", name, results[1].Data(), results[0].Data())
		}
	}
}

// BenchmarkSolvers makes steps of Gorgonia's solvers with all options, on a weight of 784×300.
func BenchmarkSolvers(b *testing.B) {
	for _, name := range slices.Sorted(maps.Keys(solvers)) {
		for by, e := range map[string]tensor.Engine{"standard": standard, "blas": Engine{}} {
			b.Run(fmt.Sprintf("solver=%s/by=%s", name, by), func(b *testing.B) {
				numbers := signs(784 * 300)
				draw := func() *tensor.Dense {
					return tensor.New(tensor.WithBacking(slices.Clone(numbers)), tensor.WithEngine(e))
				}
				w, gradient, s := gorgonia.NodeFromAny(gorgonia.NewGraph(), draw()), draw(), solvers[name]()
				gorgonia.WithGrad(gradient)(w)
				for b.Loop() {
					copy(gradient.Float32s(), numbers)
					if err := s.Step([]gorgonia.ValueGrad{w}); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}

package engine

import (
	"math"
	"math/rand/v2"
	"runtime"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

func TestSolversGiveTheSameWithTheEngine(t *testing.T) {
	options := []gorgonia.SolverOpt{gorgonia.WithL1Reg(0.01), gorgonia.WithL2Reg(0.02), gorgonia.WithBatchSize(3), gorgonia.WithClip(0.3)}
	solvers := map[string]func() gorgonia.Solver{
		"vanilla":  func() gorgonia.Solver { return gorgonia.NewVanillaSolver(options...) },
		"momentum": func() gorgonia.Solver { return gorgonia.NewMomentum(options...) },
		"rmsprop":  func() gorgonia.Solver { return gorgonia.NewRMSPropSolver(options...) },
		"adam":     func() gorgonia.Solver { return gorgonia.NewAdamSolver(options...) },
		"adagrad":  func() gorgonia.Solver { return gorgonia.NewAdaGradSolver() },
	}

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
			array.Over(d.Raw, int(dt.Size())).Set(i, 0.2+1.6*r.Float64())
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

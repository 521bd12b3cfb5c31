package blas

import (
	"math"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// A countingEngine gives consecutive seeds.
type countingEngine struct {
	Engine
	seed uint64
	part int
}

func (e *countingEngine) NextSeed() (uint64, int) {
	e.seed++
	return e.seed, e.part
}

// sampler returns a function that runs a graph and returns the value of its node. Without an engine, the machine is
// not refitted.
func sampler(t *testing.T, n *gorgonia.Node, engine tensor.Engine) func() []float64 {
	t.Helper()
	vm := gorgonia.NewTapeMachine(n.Graph())
	if engine != nil {
		vm = gorgonia.NewTapeMachine(n.Graph(), gorgonia.WithEngine(engine))
		if err := Refit(vm, nil); err != nil {
			t.Fatal(err)
		}
	}

	return func() []float64 {
		defer vm.Reset()
		if err := vm.RunAll(); err != nil {
			t.Fatal(err)
		}
		return floats(n.Value())
	}
}

// dropoutOfOnes applies dropout to a matrix of ones, after view has changed its layout.
func dropoutOfOnes(view func(*tensor.Dense) tensor.Tensor) func(*gorgonia.ExprGraph, tensor.Dtype) *gorgonia.Node {
	return func(g *gorgonia.ExprGraph, dt tensor.Dtype) *gorgonia.Node {
		return must(gorgonia.Dropout(gorgonia.NodeFromAny(g, view(tensor.Ones(dt, 101, 99))), 0.3))
	}
}

var randomNodes = map[string]func(*gorgonia.ExprGraph, tensor.Dtype) *gorgonia.Node{
	"gaussian": func(g *gorgonia.ExprGraph, dt tensor.Dtype) *gorgonia.Node {
		return gorgonia.GaussianRandomNode(g, dt, 3, 2, 101, 99)
	},
	"uniform": func(g *gorgonia.ExprGraph, dt tensor.Dtype) *gorgonia.Node {
		return gorgonia.UniformRandomNode(g, dt, -1, 4, 9999)
	},
	"binomial": func(g *gorgonia.ExprGraph, dt tensor.Dtype) *gorgonia.Node {
		return gorgonia.BinomialRandomNode(g, dt, 7.5, 0.2, 3, 3333)
	},
	"binomial of many trials": func(g *gorgonia.ExprGraph, dt tensor.Dtype) *gorgonia.Node {
		return gorgonia.BinomialRandomNode(g, dt, 1001, 0.2, 1000)
	},
	"scalar": func(g *gorgonia.ExprGraph, dt tensor.Dtype) *gorgonia.Node {
		return gorgonia.GaussianRandomNode(g, dt, 0, 1)
	},
	"dropout": dropoutOfOnes(func(d *tensor.Dense) tensor.Tensor { return d }),
	"dropout of a transposed matrix": dropoutOfOnes(func(d *tensor.Dense) tensor.Tensor {
		_ = d.T()
		return d
	}),
	"dropout of some columns": dropoutOfOnes(func(d *tensor.Dense) tensor.Tensor {
		columns, _ := d.Slice(nil, gorgonia.S(3, 50))
		return columns
	}),
}

func TestRandomOpsFollowTheirSeeds(t *testing.T) {
	for name, build := range randomNodes {
		for _, dt := range []tensor.Dtype{tensor.Float32, tensor.Float64} {
			engine := new(countingEngine)
			sample := sampler(t, build(gorgonia.NewGraph(), dt), engine)
			first, second, third := sample(), sample(), sample()
			if engine.seed != 3 || slices.Equal(first, second) || slices.Equal(second, third) {
				t.Errorf("%s of %v: three passes took %d seeds, or repeated their numbers", name, dt, engine.seed)
			}

			another := sampler(t, build(gorgonia.NewGraph(), dt), &countingEngine{seed: 2})
			if !slices.Equal(another(), third) {
				t.Errorf("%s of %v: the same seed gave other numbers", name, dt)
			}

			unseeded := func() []float64 { return sampler(t, build(gorgonia.NewGraph(), dt), Engine{})() }
			if one, other := unseeded(), unseeded(); slices.Equal(one, other) {
				t.Errorf("%s of %v: two machines without seeds drew the same numbers", name, dt)
			}
		}
	}
}

func TestPartsHaveTheNumbersOfTheWhole(t *testing.T) {
	for name, build := range map[string]func(rows int) *gorgonia.Node{
		"dropout": func(rows int) *gorgonia.Node {
			return must(gorgonia.Dropout(gorgonia.NodeFromAny(gorgonia.NewGraph(), tensor.Ones(tensor.Float32, rows, 3001)), 0.3))
		},
		"gaussian": func(rows int) *gorgonia.Node {
			return gorgonia.GaussianRandomNode(gorgonia.NewGraph(), tensor.Float64, 0, 1, rows, 7)
		},
	} {
		var parts []float64
		for part := range 3 {
			parts = append(parts, sampler(t, build(5), &countingEngine{part: part})()...)
		}
		if !slices.Equal(parts, sampler(t, build(15), new(countingEngine))()) {
			t.Errorf("%s: three parts have other numbers than the whole", name)
		}
	}
}

// TestRandomOpsHaveGorgoniasDistributions applies the test of Kolmogorov and Smirnov, with a bound that chance exceeds
// less than once in a billion times.
func TestRandomOpsHaveGorgoniasDistributions(t *testing.T) {
	for _, name := range []string{"gaussian", "uniform", "binomial", "binomial of many trials", "dropout"} {
		for _, dt := range []tensor.Dtype{tensor.Float32, tensor.Float64} {
			got := sampler(t, randomNodes[name](gorgonia.NewGraph(), dt), new(countingEngine))()
			want := sampler(t, randomNodes[name](gorgonia.NewGraph(), dt), nil)()
			slices.Sort(got)
			slices.Sort(want)

			for _, x := range want {
				ours, _ := slices.BinarySearch(got, x)
				theirs, _ := slices.BinarySearch(want, x)
				if math.Abs(float64(ours-theirs)) > 5*math.Sqrt(float64(len(want))) {
					t.Fatalf("%s of %v: %d numbers are below %v, want about %d", name, dt, ours, x, theirs)
				}
			}
		}
	}
}

// TestDropoutHasTheTrueGradient finds the factor of each element in a pass on ones. A pass on zeros with the same seed must
// have those factors as its gradient, although its result does not show them.
func TestDropoutHasTheTrueGradient(t *testing.T) {
	for _, probability := range []float64{0, 0.2, 0.5, 1} {
		for _, isTraining := range []bool{true, false} {
			for _, dt := range []tensor.Dtype{tensor.Float32, tensor.Float64} {
				g := gorgonia.NewGraph()
				x := gorgonia.NodeFromAny(g, tensor.Ones(dt, 9, 61))
				y := must(gorgonia.Dropout(x, probability))
				_, err := gorgonia.Grad(must(gorgonia.Sum(y)), x)
				noError(t, err)

				engine := new(countingEngine)
				vm := gorgonia.NewTapeMachine(g, gorgonia.WithEngine(engine))
				noError(t, Refit(vm, nil))
				noError(t, y.Op().(gorgonia.TrainModeOp).SetTraining(isTraining))
				noError(t, vm.RunAll())
				factors := floats(y.Value())

				vm.Reset()
				engine.seed = 0
				gorgonia.ZeroValue(x.Value())
				noError(t, vm.RunAll())
				if got := floats(x.Deriv().Value()); !slices.Equal(got, factors) {
					t.Errorf("probability %v, training %t, %v: the gradient begins with %v, want %v", probability, isTraining, dt, got[:8], factors[:8])
				}
			}
		}
	}
}

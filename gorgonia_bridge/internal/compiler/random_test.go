package compiler

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A counter gives consecutive seeds.
type counter struct{ seed uint64 }

func (c *counter) next() uint64 {
	c.seed++
	return c.seed
}

// refitWith is RefitWith for a machine that must accept it.
func refitWith(t testing.TB, vm gorgonia.VM, seeds func() uint64) func() *Program {
	t.Helper()
	program, err := RefitWith(vm, seeds)
	if err != nil {
		t.Fatal(err)
	}
	return program
}

// sampler returns a function that runs a graph and returns the value of its node. Without seeds, the machine is
// not refitted.
func sampler(t *testing.T, n *gorgonia.Node, seeds func() uint64) func() []float64 {
	t.Helper()
	vm := gorgonia.NewTapeMachine(n.Graph())
	if seeds != nil {
		refitWith(t, vm, seeds)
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
			seeds := new(counter)
			sample := sampler(t, build(gorgonia.NewGraph(), dt), seeds.next)
			first, second, third := sample(), sample(), sample()
			if seeds.seed != 3 || slices.Equal(first, second) || slices.Equal(second, third) {
				t.Errorf("%s of %v: three passes took %d seeds, or repeated their numbers", name, dt, seeds.seed)
			}

			another := sampler(t, build(gorgonia.NewGraph(), dt), (&counter{seed: 2}).next)
			if !slices.Equal(another(), third) {
				t.Errorf("%s of %v: the same seed gave other numbers", name, dt)
			}

			unseeded := func() []float64 { return sampler(t, build(gorgonia.NewGraph(), dt), rand.Uint64)() }
			if one, other := unseeded(), unseeded(); slices.Equal(one, other) {
				t.Errorf("%s of %v: two machines with random seeds drew the same numbers", name, dt)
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
			n := build(5)
			parts = append(parts, drawn(t, n, Noise{First: part * lengthOf(n), Run: lengthOf(n), Period: 3 * lengthOf(n)})...)
		}
		if !slices.Equal(parts, drawn(t, build(15), Noise{})) {
			t.Errorf("%s: three parts have other numbers than the whole", name)
		}
	}
}

// drawn returns the numbers of a random node, or of the dropout of a variable, for a fixed seed.
func drawn(t *testing.T, n *gorgonia.Node, noise Noise) (numbers []float64) {
	var requests []Request
	for _, operand := range unexported.Operands(n) {
		requests = append(requests, Request{Node: operand})
	}
	if dropout, is := n.Op().(gorgonia.TrainModeOp); is {
		noError(t, dropout.SetTraining(true))
	}

	noise.Seed = new(counter).next
	take := func(v gorgonia.Value) error {
		numbers = floats(v)
		return nil
	}
	noError(t, Compile(append(requests, Request{Node: n, Noise: noise, Take: take})).Run())
	return numbers
}

// TestRandomOpsHaveGorgoniasDistributions applies the test of Kolmogorov and Smirnov, with a bound that chance exceeds
// less than once in a billion times.
func TestRandomOpsHaveGorgoniasDistributions(t *testing.T) {
	for _, name := range []string{"gaussian", "uniform", "binomial", "binomial of many trials", "dropout"} {
		for _, dt := range []tensor.Dtype{tensor.Float32, tensor.Float64} {
			got := sampler(t, randomNodes[name](gorgonia.NewGraph(), dt), new(counter).next)()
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
				gorgonia.Read(y, new(gorgonia.Value))
				_, err := gorgonia.Grad(must(gorgonia.Sum(y)), x)
				noError(t, err)

				seeds := new(counter)
				vm := gorgonia.NewTapeMachine(g)
				refitWith(t, vm, seeds.next)
				noError(t, y.Op().(gorgonia.TrainModeOp).SetTraining(isTraining))
				noError(t, vm.RunAll())
				factors := floats(y.Value())

				vm.Reset()
				seeds.seed = 0
				gorgonia.ZeroValue(x.Value())
				noError(t, vm.RunAll())
				if got := floats(x.Deriv().Value()); !slices.Equal(got, factors) {
					t.Errorf("probability %v, training %t, %v: the gradient begins with %v, want %v", probability, isTraining, dt, got[:8], factors[:8])
				}
			}
		}
	}
}

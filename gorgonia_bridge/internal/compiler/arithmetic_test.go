package compiler

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

type builder func(x *gorgonia.Node) (*gorgonia.Node, error)

// evaluate returns what a plain or a refitted machine computes from x.
func evaluate[T float](t *testing.T, refit bool, build builder, x []T, shape ...int) []T {
	t.Helper()
	g := gorgonia.NewGraph()
	out := must(build(inputNode(g, "x", x, shape...)))
	vm := gorgonia.NewTapeMachine(g)
	defer vm.Close()
	if refit {
		if err := Refit(vm, nil); err != nil {
			t.Fatal(err)
		}
	}

	if err := vm.RunAll(); err != nil {
		t.Fatal(err)
	}
	return engine.Data[T](out.Value().(*tensor.Dense))
}

func inputNode[T float](g *gorgonia.ExprGraph, name string, x []T, shape ...int) *gorgonia.Node {
	return gorgonia.NodeFromAny(g, tensor.New(tensor.WithShape(shape...), tensor.WithBacking(slices.Clone(x))), gorgonia.WithName(name))
}

// checkRefitted compares a refitted machine with a plain one.
func checkRefitted[T float](t *testing.T, what string, units float64, build builder, x []T, shape ...int) {
	t.Helper()
	kernelstest.CheckClose(t, what, evaluate(t, true, build, x, shape...), evaluate(t, false, build, x, shape...), units)
}

// TestFunctions compares the unary functions with Gorgonia's, at all magnitudes and at the bounds where they saturate.
func TestFunctions(t *testing.T) {
	kernelstest.InBothTypes(t, testFunctions[float32], testFunctions[float64])
}

func testFunctions[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(32, 33))
	x := kernelstest.Awkward[T](r, 10001)
	for i := -1022; i < 1024; i++ {
		v := T(math.Ldexp(1+r.Float64(), i))
		x = append(x, v, -v, 1+v, v-1, T(i), T(i)/8)
	}

	for name, build := range map[string]builder{
		"abs": gorgonia.Abs, "neg": gorgonia.Neg, "inv": gorgonia.Inverse, "square": gorgonia.Square, "cube": gorgonia.Cube,
		"sqrt": gorgonia.Sqrt, "invSqrt": gorgonia.InverseSqrt, "exp": gorgonia.Exp, "tanh": gorgonia.Tanh,
		"sigmoid": gorgonia.Sigmoid, "ln": gorgonia.Log, "log1p": gorgonia.Log1p, "softplus": gorgonia.Softplus,
	} {
		want := evaluate(t, false, build, x, len(x))
		if exact, ok := map[string]func(float64) float64{"exp": math.Exp, "ln": math.Log}[name]; ok && loops32.Functions != nil {
			// In float32, Gorgonia's exp loses several bits, and its logarithm is wrong for subnormal numbers.
			for i, v := range x {
				want[i] = T(exact(float64(v)))
			}
		}
		kernelstest.CheckClose(t, name, evaluate(t, true, build, x, len(x)), want, 4)

		// With another name, the comparison would be one of Gorgonia with itself.
		op := must(build(inputNode(gorgonia.NewGraph(), "x", x, len(x)))).Op()
		if loops64.Functions != nil && loops64.Functions[op.String()] == nil {
			t.Errorf("%s: no loop has the name %q", name, op)
		}
	}
}

// TestOperators compares the binary operators with Gorgonia's, for two tensors and for a scalar on either side.
func TestOperators(t *testing.T) {
	kernelstest.InBothTypes(t, testOperators[float32], testOperators[float64])
}

func testOperators[T float](t *testing.T) {
	type operator func(a, b *gorgonia.Node) (*gorgonia.Node, error)
	numeric := func(compare func(a, b *gorgonia.Node, same bool) (*gorgonia.Node, error)) operator {
		return func(a, b *gorgonia.Node) (*gorgonia.Node, error) { return compare(a, b, true) }
	}

	const rows, cols = 7, 83
	r := rand.New(rand.NewPCG(34, 35))
	x, y := kernelstest.Awkward[T](r, rows*cols), kernelstest.Awkward[T](r, rows*cols)
	for name, op := range map[string]operator{
		"+": gorgonia.Add, "-": gorgonia.Sub, "*": gorgonia.HadamardProd, "/": gorgonia.HadamardDiv,
		"<": numeric(gorgonia.Lt), ">": numeric(gorgonia.Gt), "<=": numeric(gorgonia.Lte), ">=": numeric(gorgonia.Gte),
	} {
		// Gorgonia computes in place if an operand is itself a result.
		for kind, operand := range map[string]func(*gorgonia.Node) *gorgonia.Node{
			"inputs":  func(n *gorgonia.Node) *gorgonia.Node { return n },
			"results": func(n *gorgonia.Node) *gorgonia.Node { return must(gorgonia.Cube(n)) },
		} {
			check := func(what string, build builder) {
				withOperand := func(x *gorgonia.Node) (*gorgonia.Node, error) { return build(operand(x)) }
				checkRefitted(t, what+" of "+kind, 0, withOperand, x, rows, cols)
			}
			check("x"+name+"y", func(x *gorgonia.Node) (*gorgonia.Node, error) {
				return op(x, operand(inputNode(x.Graph(), "y", y, rows, cols)))
			})

			for _, v := range append([]float64{0.3}, kernelstest.SpecialNumbers...) {
				check(fmt.Sprint("x", name, v), func(x *gorgonia.Node) (*gorgonia.Node, error) { return op(x, gorgonia.NewConstant(T(v))) })
				check(fmt.Sprint(v, name, "x"), func(x *gorgonia.Node) (*gorgonia.Node, error) { return op(gorgonia.NewConstant(T(v)), x) })
			}
		}
	}
}

package blas

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

func inBothTypes(t *testing.T, for32, for64 func(*testing.T)) {
	t.Run("float32", for32)
	t.Run("float64", for64)
}

// precisionOf returns the distance from 1 to the next number, and the smallest positive number.
func precisionOf[T float]() (ulp, smallest float64) {
	if sizeOf[T]() == 4 {
		return 0x1p-23, math.SmallestNonzeroFloat32
	}
	return 0x1p-52, math.SmallestNonzeroFloat64
}

// checkClose allows some units in the last place. NaN and the infinities must match.
func checkClose[T float](t *testing.T, what string, got, want []T, units float64) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%s: %d elements, want %d", what, len(got), len(want))
	}

	ulp, smallest := precisionOf[T]()
	for i := range want {
		g, w := float64(got[i]), float64(want[i])
		if g == w || (isNaN(g) && isNaN(w)) {
			continue
		}
		if math.IsInf(w, 0) || !(math.Abs(g-w) <= units*max(ulp*math.Abs(w), smallest)) {
			t.Errorf("%s: element %d of %d is %v, want %v", what, i, len(want), g, w)
			return
		}
	}
}

var specialNumbers = []float64{0, math.Copysign(0, -1), 1, -1, math.NaN(), math.Inf(1), math.Inf(-1)}

// awkward returns numbers of which every third is special. For most n they do not begin at the boundary of a vector.
func awkward[T float](r *rand.Rand, n int) []T {
	x := make([]T, n%4+n)[n%4:]
	for i := range x {
		x[i] = T(3 * r.NormFloat64())
		if r.IntN(3) == 0 {
			x[i] = T(specialNumbers[r.IntN(len(specialNumbers))])
		}
	}
	return x
}

// calls returns a call of each loop that all kernels compute exactly.
func (l *elementLoops[T]) calls(dst, x, y, z []T) map[string]func() {
	return map[string]func(){
		"add":             func() { l.add(dst, x, y) },
		"sub":             func() { l.sub(dst, x, y) },
		"mul":             func() { l.mul(dst, x, y) },
		"div":             func() { l.div(dst, x, y) },
		"mulAdd":          func() { l.mulAdd(dst, x, y, z) },
		"divOrInf":        func() { l.divOrInf(dst, x, y) },
		"larger":          func() { l.larger(dst, x, y) },
		"equal":           func() { l.equal(dst, x, y) },
		"shift":           func() { l.shift(dst, x, z[0]) },
		"subFrom":         func() { l.subFrom(dst, x, z[0]) },
		"divBy":           func() { l.divBy(dst, x, z[0]) },
		"scale":           func() { l.scale(dst, x, z[0]) },
		"divideWhere":     func() { l.divideWhere(dst, x, y, z[0]) },
		"below":           func() { l.below(dst, x, z[0]) },
		"above":           func() { l.above(dst, x, z[0]) },
		"atMost":          func() { l.atMost(dst, x, z[0]) },
		"atLeast":         func() { l.atLeast(dst, x, z[0]) },
		"rectifyEach":     func() { l.rectifyEach(dst, x, z) },
		"rectifyOne":      func() { l.rectifyOne(dst, x, z[0]) },
		"rectifyDiffEach": func() { l.rectifyDiffEach(dst, x, y, z) },
		"rectifyDiffOne":  func() { l.rectifyDiffOne(dst, x, y, z[0]) },
	}
}

// TestElementLoops compares each kernel with the loops in Go.
func TestElementLoops(t *testing.T) {
	inBothTypes(t, testElementLoops[float32], testElementLoops[float64])
}

func testElementLoops[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(30, 31))
	for n := 1; n < 140; n++ {
		x, y, z := awkward[T](r, n), awkward[T](r, n), awkward[T](r, n)
		_, smallest := precisionOf[T]()
		for _, operand := range [][]T{x, y, z} {
			operand[r.IntN(n)] = T(smallest) * T(r.IntN(200)-100)
		}

		got, want := awkward[T](r, n), make([]T, n)
		inGo := plainKernel[T]().calls(want, x, y, z)

		for _, kern := range kernels[T]() {
			for name, call := range kern.calls(got, x, y, z) {
				call()
				inGo[name]()
				checkClose(t, kern.name+" "+name, got, want, 0)
			}
		}
	}
}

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
	return data[T](out.Value().(*tensor.Dense))
}

func inputNode[T float](g *gorgonia.ExprGraph, name string, x []T, shape ...int) *gorgonia.Node {
	return gorgonia.NodeFromAny(g, tensor.New(tensor.WithShape(shape...), tensor.WithBacking(slices.Clone(x))), gorgonia.WithName(name))
}

// checkRefitted compares a refitted machine with a plain one.
func checkRefitted[T float](t *testing.T, what string, units float64, build builder, x []T, shape ...int) {
	t.Helper()
	checkClose(t, what, evaluate(t, true, build, x, shape...), evaluate(t, false, build, x, shape...), units)
}

// TestFunctions compares the unary functions with Gorgonia's, at all magnitudes and at the bounds where they saturate.
func TestFunctions(t *testing.T) { inBothTypes(t, testFunctions[float32], testFunctions[float64]) }

func testFunctions[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(32, 33))
	x := awkward[T](r, 10001)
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
		if exact, ok := map[string]func(float64) float64{"exp": math.Exp, "ln": math.Log}[name]; ok && loops32.functions != nil {
			// In float32, Gorgonia's exp loses several bits, and its logarithm is wrong for subnormal numbers.
			for i, v := range x {
				want[i] = T(exact(float64(v)))
			}
		}
		checkClose(t, name, evaluate(t, true, build, x, len(x)), want, 4)

		// With another name, the comparison would be one of Gorgonia with itself.
		op := must(build(inputNode(gorgonia.NewGraph(), "x", x, len(x)))).Op()
		if loops64.functions != nil && loops64.functions[op.String()] == nil {
			t.Errorf("%s: no loop has the name %q", name, op)
		}
	}
}

// TestOperators compares the binary operators with Gorgonia's, for two tensors and for a scalar on either side.
func TestOperators(t *testing.T) { inBothTypes(t, testOperators[float32], testOperators[float64]) }

func testOperators[T float](t *testing.T) {
	type operator func(a, b *gorgonia.Node) (*gorgonia.Node, error)
	numeric := func(compare func(a, b *gorgonia.Node, same bool) (*gorgonia.Node, error)) operator {
		return func(a, b *gorgonia.Node) (*gorgonia.Node, error) { return compare(a, b, true) }
	}

	const rows, cols = 7, 83
	r := rand.New(rand.NewPCG(34, 35))
	x, y := awkward[T](r, rows*cols), awkward[T](r, rows*cols)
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

			for _, v := range append([]float64{0.3}, specialNumbers...) {
				check(fmt.Sprint("x", name, v), func(x *gorgonia.Node) (*gorgonia.Node, error) { return op(x, gorgonia.NewConstant(T(v))) })
				check(fmt.Sprint(v, name, "x"), func(x *gorgonia.Node) (*gorgonia.Node, error) { return op(gorgonia.NewConstant(T(v)), x) })
			}
		}
	}
}

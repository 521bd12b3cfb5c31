package graphs

import (
	"math"
	"slices"

	"gorgonia.org/gorgonia"
)

// A unary is a function of each element.
type unary struct {
	name   string
	build  func(x *gorgonia.Node) (*gorgonia.Node, error)
	eval   func(x float64) float64
	domain domain
}

var (
	square  = unary{"Square", gorgonia.Square, func(x float64) float64 { return x * x }, anywhere}
	exp     = unary{"Exp", gorgonia.Exp, math.Exp, anywhere}
	tanh    = unary{"Tanh", gorgonia.Tanh, math.Tanh, anywhere}
	sigmoid = unary{"Sigmoid", gorgonia.Sigmoid, func(x float64) float64 { return 1 / (1 + math.Exp(-x)) }, moderate}
	rectify = unary{"Rectify", gorgonia.Rectify, func(x float64) float64 { return max(x, 0) }, kinked}

	squareRoot = unary{"Sqrt", gorgonia.Sqrt, math.Sqrt, positive}
	complement = unary{"1-x", oneMinus, func(x float64) float64 { return 1 - x }, anywhere}
)

func softplus(x float64) float64 { return math.Log1p(math.Exp(x)) }

func leakyRelu(x *gorgonia.Node) (*gorgonia.Node, error) { return gorgonia.LeakyRelu(x, 0.25) }

func oneMinus(x *gorgonia.Node) (*gorgonia.Node, error) {
	return gorgonia.Sub(gorgonia.NewConstant(scalarOf(x.Dtype(), 1).Data()), x)
}

// logOfComplement makes Gorgonia remove a node from the graph, because it turns the logarithm into Log1p.
func logOfComplement(x *gorgonia.Node) (*gorgonia.Node, error) {
	return gorgonia.Log(gorgonia.Must(oneMinus(x)))
}

func apply(f unary) func(*generator, *value) {
	return func(g *generator, x *value) { g.unary(f, x) }
}

func (g *generator) unary(f unary, x *value) *value {
	return g.apply(call{
		function:      f.name,
		isElementwise: true,
		operands:      []*value{f.domain(g, x)},
		build:         func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return f.build(in[0]) },
		eval:          func(in []array) array { return in[0].each(f.eval) },
	})
}

// A domain returns x if a function is well conditioned there. Otherwise it returns a value that is made from x, or declines.
type domain func(g *generator, x *value) *value

func anywhere(_ *generator, x *value) *value { return x }

func moderate(_ *generator, x *value) *value {
	requireAll(x, func(x float64) bool { return math.Abs(x) < 10 })
	return x
}

func kinked(_ *generator, x *value) *value {
	requireAll(x, isClearOfKink)
	return x
}

func belowOne(_ *generator, x *value) *value {
	requireAll(x, func(x float64) bool { return x < 0.9 })
	return x
}

func positive(g *generator, x *value) *value {
	isPositive := func(x float64) bool { return x > 0.1 }
	if !x.all(isPositive) {
		x = g.unary(oneOf(g, exp, sigmoid), x)
	}
	requireAll(x, isPositive)
	return notSoftMax(g, x)
}

// notSoftMax is for Log, which the gradient of Pow calls too. It would turn a SoftMax into a LogSoftMax, also in a product.
func notSoftMax(_ *generator, x *value) *value {
	isSoftMax := func(v *value) bool { return v.function == "SoftMax" || v.function == "LogSoftMax" }
	require(!isSoftMax(x) && !slices.ContainsFunc(x.operands, isSoftMax))
	return x
}

// A binary is a function of each pair of elements.
type binary struct {
	name        string
	build       func(x, y *gorgonia.Node) (*gorgonia.Node, error)
	eval        func(x, y float64) float64
	left, right domain

	isComparison bool
}

var (
	plus  = binary{name: "Add", build: gorgonia.Add, eval: add, left: anywhere, right: anywhere}
	minus = binary{name: "Sub", build: gorgonia.Sub, eval: subtract, left: anywhere, right: anywhere}
	times = binary{name: "HadamardProd", build: gorgonia.HadamardProd, eval: multiply, left: anywhere, right: anywhere}
	over  = binary{name: "HadamardDiv", build: gorgonia.HadamardDiv, eval: quotient, left: anywhere, right: positive}
	power = binary{name: "Pow", build: gorgonia.Pow, eval: math.Pow, left: positive, right: moderate}
	below = comparison("Lt", gorgonia.Lt, func(x, y float64) bool { return x < y })
)

// comparison returns a function that yields ones and zeros.
func comparison(name string, build func(x, y *gorgonia.Node, isSameType bool) (*gorgonia.Node, error), holds func(x, y float64) bool) binary {
	return binary{
		name:         name,
		build:        func(x, y *gorgonia.Node) (*gorgonia.Node, error) { return build(x, y, true) },
		eval:         func(x, y float64) float64 { return oneIf(holds(x, y)) },
		left:         anywhere,
		right:        anywhere,
		isComparison: true,
	}
}

// elementwise applies f to x and to a tensor, a scalar or a constant, in either order.
func elementwise(f binary) func(*generator, *value) {
	return func(g *generator, x *value) {
		var y *value
		switch g.IntN(8) {
		case 0:
			y = g.operand()
		case 1:
			y = g.constant(oneOf(g, -0.5, 0, 0.5, 2))
		case 2:
			y = g.newLeaf(constant, x.shape, func() float64 { return float64(g.between(4, 15)) / 16 })
		default:
			y = g.operand(x.shape...)
		}

		if g.chance(0.5) {
			x, y = y, x
		}
		g.binary(f, x, y)
	}
}

func (g *generator) binary(f binary, x, y *value) *value {
	// Only inputs and constants may be equal. They have no rounding errors, and finite differences do not move them.
	isExact := func(v *value) bool { return v.role == input || v.role == constant }
	if f.isComparison && !(isExact(x) && isExact(y)) {
		requireApart(x, y)
	}

	return g.apply(call{
		function:      f.name,
		isElementwise: true,
		operands:      []*value{f.left(g, x), f.right(g, y)},
		build:         func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return f.build(in[0], in[1]) },
		eval:          func(in []array) array { return in[0].with(in[1], f.eval) },
		isFlat:        f.isComparison,
	})
}

// requireApart declines two values that are nearly equal in some element.
func requireApart(x, y *value) {
	isTie := func(distance float64) bool { return math.Abs(distance) <= margin }
	for pass := range x.want {
		require(!slices.ContainsFunc(x.want[pass].with(y.want[pass], subtract).data, isTie))
	}
}

// vectorWithMatrix combines the shape (n) with (n, 1) or (1, n), which Gorgonia takes for equal.
func vectorWithMatrix(g *generator, x *value) {
	n := sizeOf(x.shape)
	require(n > 1 && slices.Contains(x.shape, n))

	f := oneOf(g, plus, minus, times)
	shape := x.shape
	operands := []*value{x}
	if len(x.shape) == 1 {
		shape = oneOf(g, []int{n, 1}, []int{1, n})
		operands = slices.Insert(operands, g.IntN(2), g.operand(shape...))
	} else {
		operands = slices.Insert(operands, g.IntN(2), g.operand(n))
	}

	// The gradient of the vector is a matrix. Some ops mistake a column for a row, and a graph with them is refused. For
	// reductions and products, Gorgonia often cannot even build the gradient from a matrix.
	mayMistake := func(v *value) bool {
		return len(v.shape) == 1 && slices.Contains([]string{"Sum", "Mean", "Max", "Mul", "Sparsemax"}, v.function)
	}
	isMistaken := func(v *value) bool { return len(v.shape) == 1 && g.anySource(v, hasSlope, mayMistake) }

	g.apply(call{
		function:      f.name,
		isElementwise: true,
		operands:      operands,
		build:         func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return f.build(in[0], in[1]) },
		eval:          func(in []array) array { return in[0].reshaped(shape).with(in[1].reshaped(shape), f.eval) },

		hasWrongGradient: slices.ContainsFunc(operands, isMistaken),
	})
}

func between(name string, build func(x, y *gorgonia.Node) (*gorgonia.Node, error), eval func(x, y float64) float64) func(*generator, *value) {
	return func(g *generator, x *value) {
		y := g.operand(x.shape...)
		requireApart(x, y)
		g.binary(binary{name: name, build: build, eval: eval, left: anywhere, right: anywhere}, x, y)
	}
}

// wholePower also raises negative numbers, as GELU does.
func wholePower(g *generator, x *value) {
	f := power
	f.left = notSoftMax
	g.binary(f, x, g.constant(oneOf(g, 2.0, 3, 3, 4, 5)))
}

// otherPower has each of the exponents for which package blas has a loop of its own, and some that are left.
func otherPower(g *generator, x *value) {
	g.binary(power, x, g.constant(oneOf(g, -3, -2, -1, -0.5, 0, 0.5, 1, 1.5, 2.75)))
}

func broadcast(f binary) func(*generator, *value) {
	return func(g *generator, x *value) { g.broadcast(f, x, g.someAxes(x.shape)) }
}

// broadcast applies f to x and to a value that is repeated along some axes, in either order. That value has a length of
// 1 on those axes, or lacks them.
func (g *generator) broadcast(f binary, x *value, axes []int) *value {
	small := withLength(x.shape, 1, axes...)
	return g.broadcastWith(f, x, g.operand(oneOf(g, small, small, without(x.shape, axes...))...), axes)
}

func (g *generator) broadcastWith(f binary, x, y *value, axes []int) *value {
	g.seldomAsTensor(y)

	operands := []*value{x, y}
	shapes := [][]int{x.shape, withLength(x.shape, 1, axes...)}
	patterns := [][]byte{nil, nil}
	for _, axis := range axes {
		patterns[1] = append(patterns[1], byte(axis))
	}
	if g.chance(0.3) {
		slices.Reverse(operands)
		slices.Reverse(shapes)
		slices.Reverse(patterns)
	}

	return g.apply(call{
		function:      "Broadcast" + f.name,
		isElementwise: true,
		operands:      []*value{f.left(g, operands[0]), f.right(g, operands[1])},
		options:       []any{patterns[0], patterns[1]},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			left, right, err := gorgonia.Broadcast(in[0], in[1], gorgonia.NewBroadcastPattern(patterns[0], patterns[1]))
			if err != nil {
				return nil, err
			}
			return f.build(left, right)
		},
		eval: func(in []array) array { return in[0].reshaped(shapes[0]).with(in[1].reshaped(shapes[1]), f.eval) },
	})
}

// scaleAndShift is x·scale + bias for each channel.
func scaleAndShift(g *generator, x *value) {
	axes := g.someAxes(x.shape)
	g.broadcast(plus, g.broadcast(times, x, axes), axes)
}

// meanAfterScaleAndShift has a repeat that is both the gradient of the bias and a part of a broadcast.
func meanAfterScaleAndShift(g *generator, x *value) {
	scaled := g.binary(times, x, g.operand(x.shape...))
	shifted := g.binary(plus, scaled, g.operand(x.shape...))
	g.reduce(mean, shifted, []int{g.IntN(len(x.shape))})
}

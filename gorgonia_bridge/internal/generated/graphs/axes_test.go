package graphs

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The ops that reduce axes, or that move and select elements.

// A reduction combines the elements along some axes.
type reduction struct {
	name  string
	build func(x *gorgonia.Node, axes ...int) (*gorgonia.Node, error)
	eval  func(x array, axes ...int) array
}

var (
	sum     = reduction{"Sum", gorgonia.Sum, array.sum}
	mean    = reduction{"Mean", gorgonia.Mean, array.mean}
	maximum = reduction{"Max", gorgonia.Max, array.max}
)

func reduce(f reduction) func(*generator, *value) {
	return func(g *generator, x *value) {
		g.reduce(f, x, oneOf(g, g.someAxes(x.shape), []int{g.IntN(len(x.shape))}))
	}
}

func (g *generator) reduce(f reduction, x *value, axes []int) *value {
	if f.name == maximum.name {
		requireClearMaxima(x, axes)
	}

	return g.apply(call{
		function: f.name,
		operands: []*value{x},
		options:  []any{axes},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return f.build(in[0], slices.Clone(axes)...)
		},
		eval: func(in []array) array { return f.eval(in[0], axes...).reshaped(without(x.shape, axes...)) },
	})
}

// requireClearMaxima declines elements that are near the largest one without being equal, since rounding may swap them.
func requireClearMaxima(x *value, axes []int) {
	for _, a := range x.want {
		isNear := a.max(axes...).with(a, func(largest, x float64) float64 { return oneIf(x != largest && largest-x <= margin) })
		require(isNear.norm() == 0)
	}
}

// hasTies reports whether a result of Max equals several of its elements.
func hasTies(v *value) bool {
	axes := v.options[0].([]int)
	return slices.ContainsFunc(v.operands[0].want, func(a array) bool {
		isLargest := a.max(axes...).with(a, func(largest, x float64) float64 { return oneIf(x == largest) })
		return isLargest.sum(axes...).norm() > 1
	})
}

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}

// seldomAsTensor is for ops that reshape a scalar. Its gradient is then a tensor without axes, which most ops refuse.
func (g *generator) seldomAsTensor(x *value) {
	g.seldom(len(x.shape) == 0 && g.anySource(x, hasSlope, isWeight))
}

// reshape deals the prime factors of the size out to new axes.
func reshape(g *generator, x *value) {
	g.seldomAsTensor(x)
	shape := slices.Repeat([]int{1}, oneOf(g, tensors...))
	for rest, factor := sizeOf(x.shape), 2; rest > 1; {
		if rest%factor != 0 {
			factor++
			continue
		}
		shape[g.IntN(len(shape))] *= factor
		rest /= factor
	}
	g.reshape(x, shape...)
}

func (g *generator) reshape(x *value, shape ...int) *value {
	return g.apply(call{
		function: "Reshape",
		operands: []*value{x},
		options:  []any{shape},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.Reshape(in[0], slices.Clone(shape))
		},
		eval: func(in []array) array { return in[0].reshaped(shape) },
	})
}

// reshapeAndReuse tempts the machine to overwrite x, whose memory the reshaped tensor shares.
func reshapeAndReuse(g *generator, x *value) {
	require(isResult(x))
	reshape(g, x)
	g.binary(oneOf(g, plus, times), x, g.operand(x.shape...))
}

func transpose(g *generator, x *value) { g.transpose(x, g.Perm(len(x.shape))...) }

func (g *generator) transpose(x *value, order ...int) *value {
	require(!slices.IsSorted(order)) // Gorgonia would return x itself

	shape := make([]int, len(order))
	for i, axis := range order {
		shape[i] = x.shape[axis]
	}

	return g.apply(call{
		function: "Transpose",
		operands: []*value{x},
		options:  []any{order},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.Transpose(in[0], slices.Clone(order)...)
		},
		eval: func(in []array) array {
			from := make([]int, len(order))
			return tabulate(shape, func(at []int) float64 {
				for i, axis := range order {
					from[axis] = at[i]
				}
				return in[0].at(from...)
			})
		},
	})
}

// sliceRanges takes one or two ranges of an axis. The gradient of two is a sum, which package blas merges.
func sliceRanges(g *generator, x *value) {
	axis := g.IntN(len(x.shape))
	length := g.between(1, x.shape[axis])
	for range g.between(1, 2) {
		lo := g.IntN(x.shape[axis] - length + 1)
		g.slice(x, axis, lo, lo+length, 1)
	}
}

// sliceWithStep takes whole steps. Otherwise Gorgonia's node and its value would disagree about their shape.
func sliceWithStep(g *generator, x *value) {
	axis, step := g.IntN(len(x.shape)), g.between(2, 3)
	require(x.shape[axis] >= 2*step)

	length := step * g.between(2, x.shape[axis]/step)
	lo := g.IntN(x.shape[axis] - length + 1)
	g.slice(x, axis, lo, lo+length, step)
}

// slice drops the axis if it takes one index, as Gorgonia does.
func (g *generator) slice(x *value, axis, lo, hi, step int) *value {
	part := withLength(x.shape, (hi-lo)/step, axis)
	shape := part
	if hi-lo == 1 {
		shape = without(part, axis)
	}
	g.seldom(len(shape) > 0 && sizeOf(shape) == 1)

	g.requireNoReader(x, "moving Slice")

	// Gorgonia takes two slices for the same if their bounds are equal modulo 256.
	for _, r := range g.readersOf(x) {
		require(r.function != "Slice" || !slices.Equal(r.shape, shape) || (r.options[1].([]int)[0]-lo)%256 != 0)
	}

	return g.apply(call{
		function: "Slice",
		operands: []*value{x},
		options:  []any{axis, []int{lo, hi, step}},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.Slice(in[0], append(make([]tensor.Slice, axis), gorgonia.S(lo, hi, step))...)
		},
		eval: func(in []array) array {
			return tabulate(part, func(at []int) float64 {
				at[axis] = lo + step*at[axis]
				return in[0].at(at...)
			}).reshaped(shape)
		},
	})
}

// movingSlice has other bounds in each pass, from gorgonia.UnsafeLet.
func movingSlice(g *generator, x *value) {
	axis := g.IntN(len(x.shape))
	require(x.shape[axis] > 2)
	g.movingSlice(x, axis, g.between(2, x.shape[axis]-1), 1)
}

// movingSlice mostly begins at a multiple of a number.
func (g *generator) movingSlice(x *value, axis, length, multiple int) *value {
	g.requireNoReader(x, "Slice", "moving Slice")
	starts := g.newLeaf(indices, []int{2}, func() float64 {
		start := g.IntN(x.shape[axis] - length + 1)
		return float64(start - start%oneOf(g, multiple, multiple, multiple, multiple, 1))
	})
	bounds := func(pass int) tensor.Slice {
		start := int(starts.want[pass].data[0])
		return gorgonia.S(start, start+length)
	}

	return g.apply(call{
		function: "moving Slice",
		operands: []*value{x, starts},
		options:  []any{axis, length},
		build: func(m *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			n, err := gorgonia.Slice(in[0], append(make([]tensor.Slice, axis), bounds(0))...)
			m.beforePasses = append(m.beforePasses, func(pass int) error { return gorgonia.UnsafeLet(n, bounds(pass)) })
			return n, err
		},
		eval: func(in []array) array {
			return tabulate(withLength(x.shape, length, axis), func(at []int) float64 {
				at[axis] += int(in[1].data[0])
				return in[0].at(at...)
			})
		},
	})
}

// stackedBatches joins tensors of one shape, as the steps of a sequence are joined, and takes one of them out again.
func stackedBatches(g *generator, x *value) {
	axis := max(slices.IndexFunc(x.shape, func(n int) bool { return g.rows > 0 && n%g.rows == 0 }), 0)
	length := x.shape[axis]
	require(length > 1)

	stack := g.unary(tanh, g.concat(axis, x, g.operand(x.shape...), g.operand(x.shape...)))
	if start := length * g.IntN(3); g.chance(0.5) {
		g.slice(stack, axis, start, start+length, 1)
	} else {
		g.movingSlice(stack, axis, length, length)
	}
}

func concat(g *generator, x *value) {
	axis := g.IntN(len(x.shape))
	parts := []*value{x}
	for range g.between(1, 2) {
		part := g.operand(withLength(x.shape, oneOf(g, x.shape[axis], g.length()), axis)...)
		parts = slices.Insert(parts, g.IntN(len(parts)+1), part)
	}
	g.concat(axis, parts...)
}

func (g *generator) concat(axis int, parts ...*value) *value {
	length := 0
	for _, part := range parts {
		length += part.shape[axis]
	}

	// The gradient is made of slices, which Gorgonia confuses if they are a multiple of 256 apart.
	first, second := parts[0].shape[axis], parts[1].shape[axis]
	require(first%256 != 0 && (len(parts) == 2 || (second%256 != 0 && (first+second)%256 != 0)))

	return g.apply(call{
		function: "Concat",
		operands: parts,
		options:  []any{axis},
		build:    func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return gorgonia.Concat(axis, in...) },
		eval: func(in []array) array {
			return tabulate(withLength(parts[0].shape, length, axis), func(at []int) float64 {
				rest := in
				for at[axis] >= rest[0].shape[axis] {
					at[axis] -= rest[0].shape[axis]
					rest = rest[1:]
				}
				return rest[0].at(at...)
			})
		},
	})
}

// byIndices leaves out what both machines get wrong: inner axes, and a table of one element.
func byIndices(g *generator, x *value) {
	axis := oneOf(g, 0, g.IntN(len(x.shape)))
	require(sizeOf(x.shape) > 1)
	count := g.length()
	if g.rows > 0 && g.chance(0.5) {
		count = g.rows
	}
	chosen := g.newLeaf(indices, []int{count}, func() float64 { return float64(g.IntN(x.shape[axis])) })

	g.apply(call{
		function: "ByIndices",
		operands: []*value{x, chosen},
		options:  []any{axis},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.ByIndices(in[0], in[1], axis)
		},
		eval: func(in []array) array {
			return tabulate(withLength(x.shape, count, axis), func(at []int) float64 {
				at[axis] = int(in[1].data[at[axis]])
				return in[0].at(at...)
			})
		},
	})
}

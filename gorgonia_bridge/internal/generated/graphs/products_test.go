package graphs

import (
	"slices"

	"gorgonia.org/gorgonia"
)

// matrixProduct multiplies x from either side. The other factor may be the result of Transpose.
func matrixProduct(g *generator, x *value) {
	factor := func(rows, columns int) *value {
		if g.chance(0.25) {
			return g.transpose(g.operand(columns, rows), 1, 0)
		}
		return g.operand(rows, columns)
	}

	if g.chance(0.7) {
		g.mul(x, factor(x.shape[1], g.length()))
	} else {
		g.mul(factor(g.length(), x.shape[0]), x)
	}
}

func matrixVectorProduct(g *generator, x *value) {
	isLeft := g.chance(0.5)
	switch {
	case len(x.shape) == 2 && isLeft:
		g.mul(x, g.operand(x.shape[1]))
	case len(x.shape) == 2:
		g.mul(g.operand(x.shape[0]), x)
	case isLeft:
		g.mul(x, g.operand(x.shape[0], g.length()))
	default:
		g.mul(g.operand(g.length(), x.shape[0]), x)
	}
}

func innerProduct(g *generator, x *value) { g.mul(x, g.operand(x.shape...)) }

// recurrentLayer uses one weight in several steps. Package blas merges the terms of its gradient.
func recurrentLayer(g *generator, x *value) {
	width := x.shape[len(x.shape)-1]
	w := g.operand(width, width)
	for range g.between(2, 3) {
		x = g.unary(tanh, g.mul(x, w))
	}
}

// mul multiplies matrices and vectors. A vector is a row on the left, and a column on the right.
func (g *generator) mul(x, y *value) *value {
	depth := y.shape[0]
	shape := slices.Concat(x.shape[:len(x.shape)-1], y.shape[1:])
	return g.apply(call{
		function:      "Mul",
		isElementwise: len(shape) == 0, // the gradients of an inner product are
		operands:      []*value{x, y},
		build:         func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return gorgonia.Mul(in[0], in[1]) },
		eval: func(in []array) array {
			left := in[0].reshaped([]int{sizeOf(x.shape) / depth, depth})
			right := in[1].reshaped([]int{depth, sizeOf(y.shape) / depth})
			return g.product(left, right, false, false).reshaped(shape)
		},
	})
}

func outerProduct(g *generator, x *value) {
	y := g.operand(g.length())
	g.apply(call{
		function:         "OuterProd",
		hasWrongGradient: true,
		operands:         []*value{x, y},
		build:            func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return gorgonia.OuterProd(in[0], in[1]) },
		eval: func(in []array) array {
			return g.product(in[0].reshaped([]int{x.shape[0], 1}), in[1].reshaped([]int{1, y.shape[0]}), false, false)
		},
	})
}

func batchedProduct(g *generator, x *value) {
	transA, transB := g.chance(0.3), g.chance(0.3)
	batch := len(x.shape) - 2
	_, depth := swapIf(transA, x.shape[batch], x.shape[batch+1])
	rows, columns := swapIf(transB, depth, g.length())
	g.batchedProduct(x, g.operand(append(slices.Clone(x.shape[:batch]), rows, columns)...), transA, transB)
}

func (g *generator) batchedProduct(x, y *value, transA, transB bool) *value {
	return g.apply(call{
		function: "BatchedMatMul",
		operands: []*value{x, y},
		options:  []any{transA, transB},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.BatchedMatMul(in[0], in[1], transA, transB)
		},
		eval: func(in []array) array { return g.product(in[0], in[1], transA, transB) },
	})
}

// product multiplies the matrices in the last two axes. It declines a result that is too large, before it computes it.
func (g *generator) product(a, b array, transA, transB bool) array {
	batch := len(a.shape) - 2
	rows, depth := swapIf(transA, a.shape[batch], a.shape[batch+1])
	_, columns := swapIf(transB, b.shape[batch], b.shape[batch+1])
	shape := append(slices.Clone(a.shape[:batch]), rows, columns)
	require(sizeOf(shape) <= g.maxSize)

	return tabulate(shape, func(at []int) float64 {
		row, column := at[batch], at[batch+1]
		total := 0.0
		for k := range depth {
			at[batch], at[batch+1] = swapIf(transA, row, k)
			left := a.at(at...)
			at[batch], at[batch+1] = swapIf(transB, k, column)
			total += left * b.at(at...)
		}
		return total
	})
}

func swapIf(condition bool, x, y int) (int, int) {
	if condition {
		return y, x
	}
	return x, y
}

// tensordot contracts one axis of x with one of another tensor, in either order.
func tensordot(g *generator, x *value) {
	axisX, other := g.IntN(len(x.shape)), g.shape(g.between(2, 3))
	axisY := g.IntN(len(other))
	y := g.operand(withLength(other, x.shape[axisX], axisY)...)
	if g.chance(0.3) {
		x, y, axisX, axisY = y, x, axisY, axisX
	}

	// Gorgonia's gradient takes a tensor with an axis of length 1 for a vector.
	require(!slices.Contains(x.shape, 1) && !slices.Contains(y.shape, 1))
	restX, restY := without(x.shape, axisX), without(y.shape, axisY)
	require(sizeOf(restX)*sizeOf(restY) <= g.maxSize)

	g.apply(call{
		function: "Tensordot",
		operands: []*value{x, y},
		options:  []any{axisX, axisY},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.Tensordot([]int{axisX}, []int{axisY}, in[0], in[1])
		},
		eval: func(in []array) array {
			return tabulate(slices.Concat(restX, restY), func(at []int) (total float64) {
				atX, atY := slices.Insert(slices.Clone(at[:len(restX)]), axisX, 0), slices.Insert(slices.Clone(at[len(restX):]), axisY, 0)
				for k := range x.shape[axisX] {
					atX[axisX], atY[axisY] = k, k
					total += in[0].at(atX...) * in[1].at(atY...)
				}
				return total
			})
		},
	})
}

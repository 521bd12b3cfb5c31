package graphs

import (
	"math"
	"slices"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
)

// What makes package blas form chains: small blocks, and the long runs of ops by rows that a transformer has.

// chooseBlocking mostly makes the blocks so small that the tensors of a graph have many, with a shorter last one.
func (g *generator) chooseBlocking() {
	g.blocking = blocking.Current
	if g.maxSize < 10_000 && g.chance(0.8) {
		g.blocking = blocking.Sizes{
			Smallest:    oneOf(g, 0, 0, 64, 400),
			Block:       oneOf(g, 1, 40, 300, 1000),
			LargestPart: oneOf(g, 16, 400, 1<<20, 1<<20),
			Task:        oneOf(g, 1, 700),
			LargePass:   oneOf(g, 0, 0, 1<<30),
			Soon:        oneOf(g, 0, 0, 500),
		}
	}
}

// rowOps names the entries of the table that a chain can have, and a few that end one.
var rowOps = []string{
	"Neg", "Square", "Tanh", "Sigmoid", "Rectify", "Add", "Sub", "HadamardProd", "HadamardDiv", "Pow with a whole exponent",
	"BroadcastAdd", "BroadcastSub", "BroadcastHadamardProd", "BroadcastHadamardDiv", "Reshape", "Transpose", "Dropout",
	"Dropout in training", "SoftMax", "LogSoftMax", "BatchedMatMul", "Mul of matrices", "BatchNorm",
	"with its own reduction", "layer norm", "GELU", "gate", "attention",
	"a product, then its operand overwritten", "a chain, then its operand overwritten", "a broadcast of a result",
}

// rowsShape returns a shape with several rows, which are often long enough for the loops over one row.
func (g *generator) rowsShape() []int {
	width := oneOf(g, 4, 6, 16, 18, 24, 40)
	if g.chance(0.6) {
		return []int{oneOf(g, 4, 6, 9, 12), width}
	}
	return []int{g.between(2, 4), g.between(2, 4), width}
}

// withOwnReduction combines x with its sums, means or maxima. A chain has these in time only along the last axes.
func withOwnReduction(g *generator, x *value) {
	axes := oneOf(g, []int{len(x.shape) - 1}, g.someAxes(x.shape))
	require(len(axes) < len(x.shape))

	reduced := g.reduce(oneOf(g, sum, mean, maximum), x, axes)
	g.broadcastWith(oneOf(g, plus, minus, times, over), x, reduced, axes)
}

// overSum divides by a sum, of which each peer may have a term. The dividend has no rows.
func overSum(g *generator, x *value) {
	total := g.reduce(sum, positive(g, x), oneOf(g, axesOf(x.shape), g.someAxes(x.shape)))
	g.binary(over, g.leaf(total.shape), total)
}

func layerNorm(g *generator, x *value) {
	last := []int{len(x.shape) - 1}
	centered := g.broadcastWith(minus, x, g.reduce(mean, x, last), last)
	variance := g.reduce(mean, g.unary(square, centered), last)
	deviation := g.unary(squareRoot, g.binary(plus, variance, g.constant(0.25)))

	others := axesOf(x.shape)[:last[0]]
	g.broadcast(plus, g.broadcast(times, g.broadcastWith(over, centered, deviation, last), others), others)
}

func gelu(g *generator, x *value) {
	wholePower(g, x)
	cubic := g.binary(times, g.values[len(g.values)-1], g.constant(0.125))
	gate := g.binary(plus, g.unary(tanh, g.binary(plus, x, cubic)), g.constant(1))
	g.binary(times, g.binary(times, x, g.constant(0.5)), gate)
}

// gate builds nodes that the gradients of a sigmoid and of a hyperbolic tangent have too. Gorgonia then uses the program's.
func gate(g *generator, x *value) {
	z, h := g.unary(sigmoid, x), g.unary(tanh, x)
	g.unary(complement, z)
	g.binary(times, h, h)
	g.binary(times, z, h)
}

// attention has x as its queries, by sequences, tokens and features.
func attention(g *generator, x *value) {
	heads := slices.IndexFunc([]int{2, 3}, func(n int) bool { return x.shape[2]%n == 0 }) + 2
	sequences, tokens, depth := x.shape[0], x.shape[1], x.shape[2]/heads
	byHeads := func(x *value) *value {
		x = g.transpose(g.reshape(x, sequences, tokens, heads, depth), 0, 2, 1, 3)
		return g.reshape(x, sequences*heads, tokens, depth)
	}
	queries, keys, values := byHeads(x), byHeads(g.leaf(x.shape)), byHeads(g.leaf(x.shape))

	scale := float64(float32(1 / math.Sqrt(float64(depth))))
	scores := g.binary(times, g.batchedProduct(queries, keys, false, true), g.constant(scale))
	probabilities(g, g.broadcast(plus, scores, []int{0}))

	y := g.batchedProduct(g.values[len(g.values)-1], values, false, false)
	g.reshape(g.transpose(g.reshape(y, sequences, heads, tokens, depth), 0, 2, 1, 3), x.shape...)
}

// The next entries tempt the machine to run two ops in the wrong order. Gorgonia lets the last reader of a result overwrite it.

// productThenOverwrite has a product that must wait for a chain, and then an op that could join the chain.
func productThenOverwrite(g *generator, x *value) {
	y := g.binary(plus, x, g.leaf(x.shape))
	product := g.mul(y, g.newLeaf(input, []int{x.shape[1], x.shape[1]}, g.number))
	g.binary(plus, g.binary(minus, y, g.leaf(x.shape)), product)
}

// chainThenOverwrite has a comparison, which can join no chain, and which reads none of its results.
func chainThenOverwrite(g *generator, x *value) {
	product := g.mul(x, g.leaf([]int{x.shape[1], x.shape[1]}))
	y := g.unary(tanh, product)
	g.binary(times, y, g.binary(below, product, g.leaf(x.shape)))
}

// broadcastOfResult needs all of a small result for each part of a large one.
func broadcastOfResult(g *generator, x *value) {
	axes := g.someAxes(x.shape)
	small := g.unary(sigmoid, g.leaf(withLength(x.shape, 1, axes...)))
	g.broadcastWith(oneOf(g, plus, minus, times, over), x, small, axes)
}

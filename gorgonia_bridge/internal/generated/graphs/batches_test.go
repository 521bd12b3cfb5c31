package graphs

import (
	"math"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// What makes a graph look like the pass of a batch, so that the peers divide it: an input with rows, and ops that mostly keep them.

// beginBatch adds an input and a first layer. A prime number of rows is easy to follow, and the others are also widths of layers.
func (g *generator) beginBatch() {
	g.rows = oneOf(g, 4, 5, 6, 7, 7, 8, 11, 13, 17)
	for !g.try(g.addFirstLayer) {
	}
}

func (g *generator) addFirstLayer() {
	short := func() int { return g.between(2, 6) }
	shape := oneOf(g,
		[]int{g.rows, g.length()},
		[]int{g.rows, g.length()},
		[]int{g.rows, g.length()},
		[]int{g.length(), g.rows},
		[]int{g.rows * short(), g.length()},
		[]int{g.rows},
		[]int{g.rows, short(), short()},
		[]int{short(), g.rows, short()},
		[]int{g.rows, g.between(1, 3), short(), short()},
		[]int{g.rows, g.between(1, 3), short(), short()},
	)
	require(sizeOf(shape) <= g.maxSize/2)

	// The factor has no rows.
	x := g.newLeaf(input, shape, g.number)
	axis := slices.IndexFunc(shape, func(n int) bool { return n%g.rows == 0 })
	g.broadcastWith(times, x, g.newLeaf(weight, withLength(shape, 1, axis), g.number), []int{axis})
}

func (g *generator) hasRows(shape []int) bool {
	return slices.ContainsFunc(shape, func(n int) bool { return n%g.rows == 0 })
}

// addAlignmentLoss makes CTCLoss of the latest result the whole loss. Gorgonia cannot add anything to that.
func (g *generator) addAlignmentLoss() {
	x := g.values[len(g.values)-1]
	require(x.isVariable() && len(x.shape) == 3 && slices.Min(x.shape) >= 3)
	if g.rows > 0 && x.shape[0]%g.rows == 0 {
		x = g.transpose(x, 1, 0, 2)
	}
	time, rows, labels := x.shape[0], x.shape[1], x.shape[2]

	g.requireNoReader(x, "SoftMax", "LogSoftMax")
	logarithms := g.softMax("LogSoftMax", gorgonia.LogSoftMax, func(x float64) float64 { return x }, x, 2, nil)
	targets := g.newLeaf(indices, []int{rows, 2}, func() float64 { return float64(g.between(1, labels-1)) })
	lengths := g.newLeaf(indices, []int{rows}, func() float64 { return float64(time) })
	targetLengths := g.newLeaf(indices, []int{rows}, func() float64 { return float64(g.between(1, 2)) })
	reduction := oneOf(g, gorgonia.ReductionMean, gorgonia.ReductionSum)

	g.loss = g.apply(call{
		function: "CTCLoss",
		operands: []*value{logarithms, targets, lengths, targetLengths},
		options:  []any{reduction},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.CTCLoss(in[0], in[1], in[2], in[3], reduction)
		},
		eval: func(in []array) array {
			total := 0.0
			for row, length := range in[3].data {
				loss := -math.Log(probabilityOfTarget(in[0], row, in[1].data[2*row:][:int(length)]))
				if reduction == gorgonia.ReductionMean {
					loss /= length * float64(rows)
				}
				total += loss
			}
			return array{data: []float64{total}}
		},
	})
}

// probabilityOfTarget adds up the paths through the labels of a target, with the blank 0 before and after each.
func probabilityOfTarget(logarithms array, row int, target []float64) float64 {
	labels := []int{0}
	for _, label := range target {
		labels = append(labels, int(label), 0)
	}

	paths := make([]float64, len(labels))
	paths[0] = 1
	for time := range logarithms.shape[0] {
		for i, label := range slices.Backward(labels) {
			if i > 0 {
				paths[i] += paths[i-1]
			}
			if i > 1 && label != labels[i-2] {
				paths[i] += paths[i-2]
			}
			paths[i] *= math.Exp(logarithms.at(time, row, label))
		}
	}
	return paths[len(paths)-1] + paths[len(paths)-2]
}

// groupNorm has small groups, because Gorgonia's variance of more than 256 elements is wrong.
func groupNorm(g *generator, x *value) {
	g.requireNoReader(x, "GroupNorm")
	groups := oneOf(g, 1, 2, 3)
	size := sizeOf(x.shape[1:]) / groups
	require(x.shape[1]%groups == 0 && size <= 256)
	channels := withLength(x.shape, 1, otherAxes(x.shape)...)

	g.apply(call{
		function:      "GroupNorm",
		isElementwise: true, // its scale and its bias are
		operands:      []*value{moderate(g, x), g.operand(channels...), g.operand(channels...)},
		options:       []any{groups},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.GroupNorm(in[0], in[1], in[2], groups, x.shape[1], epsilon)
		},
		eval: func(in []array) array {
			grouped := in[0].reshaped([]int{x.shape[0] * groups, size})
			centered := grouped.with(grouped.mean(1), subtract)
			deviation := centered.each(square.eval).mean(1).each(func(v float64) float64 { return math.Sqrt(v + epsilon) })
			return centered.with(deviation, quotient).reshaped(x.shape).with(in[1], multiply).with(in[2], add)
		},
	})
}

func im2col(g *generator, x *value) {
	g.requireNoReader(x, "Im2Col", "Conv2d")
	w := g.window()
	places, area := w.resultShape(x.shape, 1), w.kernel[0]*w.kernel[1]
	shape := []int{x.shape[0], places[2], places[3], x.shape[1] * area}
	require(sizeOf(shape) <= g.maxSize)

	g.apply(call{
		function: "Im2Col",
		operands: []*value{x},
		options:  []any{w.kernel, w.pad, w.stride, w.dilation},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.Im2Col(in[0], w.kernel, w.pad, w.stride, w.dilation)
		},
		eval: func(in []array) array {
			return tabulate(shape, func(at []int) (chosen float64) {
				w.visit(in[0], at[3]/area, []int{at[0], 0, at[1], at[2]}, func(i, j int, pixel float64) {
					chosen += pixel * oneIf(i*w.kernel[1]+j == at[3]%area)
				})
				return chosen
			})
		},
	})
}

// averagePool has windows with as many pixels as the image is wide. Gorgonia divides by that width, and any other size is refused.
func averagePool(g *generator, x *value) {
	height := 2 - x.shape[3]%2
	w := window{kernel: []int{height, x.shape[3] / height}, pad: []int{0, 0}, stride: []int{oneOf(g, 1, 2), 2}, dilation: []int{1, 1}}
	shape := w.resultShape(x.shape, x.shape[1])

	g.apply(call{
		function:         "AveragePool2D",
		hasWrongGradient: true,
		operands:         []*value{x},
		options:          []any{w.kernel, w.stride},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.AveragePool2D(in[0], tensor.Shape(w.kernel), w.pad, w.stride)
		},
		eval: func(in []array) array {
			return tabulate(shape, func(at []int) (total float64) {
				w.visit(in[0], at[1], at, func(_, _ int, pixel float64) { total += pixel })
				return total / float64(x.shape[3])
			})
		},
	})
}

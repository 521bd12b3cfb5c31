package compiler

import (
	"math"
	"reflect"

	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// SoftMax and LogSoftMax on any axis, and their gradients.
//
// A line is the elements that are normalized together. Along the last axis it is a row, and along any other it is a column
// of a matrix. Both kinds are computed a group of lines at a time, in phases, since a phase for a single line would mostly
// wait for the previous one.

// groupLines is the most lines in a group.
const groupLines = 64

// A lineGroup locates a group of lines in the operands and in the result.
type lineGroup[T float] struct {
	*loops[T]
	axisLayout
	lines int
}

// pieces returns how many ranges without gaps the group has, their length, and their distance.
func (g lineGroup[T]) pieces() (count, length, stride int) {
	if g.inner == 1 {
		return 1, g.lines * g.length, 0
	}
	return g.length, g.lines, g.inner
}

// each applies a loop to all elements of the group.
func (g lineGroup[T]) each(f func(dst, x, y []T), dst, x, y []T) {
	count, length, stride := g.pieces()
	for i := range count {
		f(dst[i*stride:], x[i*stride:][:length], y[i*stride:])
	}
}

// exponentiate is for elements that are not positive.
func (g lineGroup[T]) exponentiate(dst, x []T) {
	count, length, stride := g.pieces()
	for i := range count {
		g.Exp(dst[i*stride:], x[i*stride:][:length], 0)
	}
}

// reduce sets a number for each line, with one of two loops that compute the same.
func (g lineGroup[T]) reduce(ofRows func(dst, x []T, width int), combine func(dst, x, y []T), numbers, x []T) {
	if g.inner == 1 {
		ofRows(numbers, x, g.length)
	} else {
		kernels.FoldRows(combine, numbers, x, g.length, g.inner)
	}
}

func (g lineGroup[T]) sums(numbers, x []T)   { g.reduce(g.RowSums, g.Add, numbers, x) }
func (g lineGroup[T]) maxima(numbers, x []T) { g.reduce(g.RowMaxima, g.Larger, numbers, x) }

// subtract subtracts its number from each element of a line.
func (g lineGroup[T]) subtract(dst, x, numbers []T) {
	if g.inner > 1 {
		g.withColumns(g.Sub, dst, x, numbers)
		return
	}
	for i, number := range numbers {
		g.Shift(dst[i*g.length:], x[i*g.length:][:g.length], -number)
	}
}

// multiply multiplies each element of a line by its number.
func (g lineGroup[T]) multiply(dst, x, numbers []T) {
	if g.inner > 1 {
		g.withColumns(g.Mul, dst, x, numbers)
		return
	}
	for i, number := range numbers {
		g.Scale(dst[i*g.length:], x[i*g.length:][:g.length], number)
	}
}

func (g lineGroup[T]) withColumns(f func(dst, x, y []T), dst, x, numbers []T) {
	for i := range g.length {
		f(dst[i*g.inner:], x[i*g.inner:][:g.lines], numbers)
	}
}

// A softMaxLoop computes a group from the operands of the op. It gets room for two numbers for each line.
type softMaxLoop[T float] func(g lineGroup[T], dst []T, in [3][]T, numbers, others []T)

func softMaxOfGroup[T float](g lineGroup[T], y []T, in [3][]T, numbers, _ []T) {
	g.maxima(numbers, in[0])
	g.subtract(y, in[0], numbers)
	g.exponentiate(y, y)

	g.sums(numbers, y)
	g.Div(numbers, g.Ones[:g.lines], numbers)
	g.multiply(y, y, numbers)
}

func logSoftMaxOfGroup[T float](g lineGroup[T], y []T, in [3][]T, largest, sums []T) {
	g.maxima(largest, in[0])
	g.subtract(y, in[0], largest)
	g.exponentiate(y, y)

	g.sums(sums, y)
	for i, sum := range sums {
		sums[i] = T(math.Log(float64(sum)))
	}

	// The two are subtracted in turn, because a maximum such as the -1e9 of a mask would absorb the logarithm.
	g.subtract(y, in[0], largest)
	g.subtract(y, y, sums)
}

// softMaxGradientOfGroup computes (dy - Σ dy·y)·y.
func softMaxGradientOfGroup[T float](g lineGroup[T], dx []T, in [3][]T, sums, _ []T) {
	y, dy := in[1], in[2]
	g.each(g.Mul, dx, dy, y)
	g.sums(sums, dx)
	g.subtract(dx, dy, sums)
	g.each(g.Mul, dx, dx, y)
}

// logSoftMaxGradientOfGroup computes dy - exp(y)·Σ dy.
func logSoftMaxGradientOfGroup[T float](g lineGroup[T], dx []T, in [3][]T, sums, _ []T) {
	y, dy := in[1], in[2]
	g.sums(sums, dy)
	g.exponentiate(dx, y)
	g.multiply(dx, dx, sums)
	g.each(g.Sub, dx, dy, dx)
}

// softMax returns the partition of a softmaxOp with these fields.
func (l loops[T]) softMax(op reflect.Value, shape tensor.Shape) *partition {
	if op.FieldByName("isLog").Bool() {
		return l.byLines(op, shape, 1, logSoftMaxOfGroup[T])
	}
	return l.byLines(op, shape, 1, softMaxOfGroup[T])
}

// softMaxGradient is for the gradient of that op. Its operands are the op's operand, its result, and the gradient of that.
func (l loops[T]) softMaxGradient(op reflect.Value, shape tensor.Shape) *partition {
	if op.FieldByName("isLog").Bool() {
		return l.byLines(op, shape, 3, logSoftMaxGradientOfGroup[T])
	}
	return l.byLines(op, shape, 3, softMaxGradientOfGroup[T])
}

// byLines returns nil for lines of one element, since Gorgonia may then choose another axis.
func (l loops[T]) byLines(op reflect.Value, shape tensor.Shape, operands int, loop softMaxLoop[T]) *partition {
	axis := int(op.FieldByName("axis").Int())
	if axis < 0 {
		axis += len(shape)
	}
	if axis < 0 || axis >= len(shape) || shape[axis] == 1 {
		return nil
	}

	a := layoutOf(shape, axis, axis+1)
	run := func(b *block[T]) {
		room := l.Scratch.Get(2 * groupLines)
		defer l.Scratch.Put(room)

		for line, all := 0, len(b.dst)/a.length; line < all; {
			g := lineGroup[T]{&l, a, min(groupLines, all-line)}
			start := line * a.length
			if a.inner > 1 {
				column := line % a.inner
				g.lines = min(g.lines, a.inner-column)
				start = (line-column)*a.length + column
			}

			var in [3][]T
			for i := range operands {
				in[i] = b.in[i][start:]
			}
			loop(g, b.dst[start:], in, (*room)[:g.lines], (*room)[groupLines:][:g.lines])
			line += g.lines
		}
	}

	uses := []operandUse{cut(a.size()), cut(a.size()), cut(a.size())}
	return partitioned(a.outer, 4*a.size()*kernels.ElementCost, run, uses[:operands]...)
}

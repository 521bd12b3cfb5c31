package compiler

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Slice, its gradient and Concat, which copy ranges of one axis. The gradient of Concat is made of slices.

// A span is a range of one axis of a flat tensor: in each block of stride elements, length elements from start on.
type span struct{ blocks, stride, start, length int }

// spanOf returns the span of the indices from lo to hi-1 of an axis.
func spanOf(shape tensor.Shape, axis, lo, hi int) span {
	inner := shape[axis+1:].TotalSize()
	return span{shape[:axis].TotalSize(), shape[axis] * inner, lo * inner, (hi - lo) * inner}
}

func (p span) size() int { return p.blocks * p.length }

// A slicer has what one of Gorgonia's slice ops selects. The range is read in each pass, since gorgonia.UnsafeLet can move it.
type slicer struct {
	op          interface{ IsSlice() tensor.Slice }
	axis        int
	whole, part tensor.Shape
}

// newSlicer returns the slicer of a node that is a slice or its gradient.
func newSlicer(n *gorgonia.Node) *slicer {
	c := &slicer{
		op:    n.Op().(interface{ IsSlice() tensor.Slice }),
		axis:  int(unexported.Fields(n.Op()).FieldByName("along").Int()),
		whole: unexported.Operands(n)[0].Shape(),
	}
	c.part, _ = c.whole.S(c.ranges()...) // the graph was built with the same call
	return c
}

func (c *slicer) ranges() []tensor.Slice { return append(make([]tensor.Slice, c.axis), c.op.IsSlice()) }

// span returns the current range of v. It reports whether that has no gaps, and the shapes are those of the graph.
func (c *slicer) span(v gorgonia.Value) (span, bool) {
	if !slices.Equal(v.Shape(), c.whole) {
		return span{}, false
	}

	lo, hi, step, err := tensor.SliceDetails(c.op.IsSlice(), c.whole[c.axis])
	p := spanOf(c.whole, c.axis, lo, hi)
	return p, err == nil && (step == 0 || step == 1) && p.size() == c.part.TotalSize()
}

// slice copies a range. Like Gorgonia's op, it yields a scalar for a single element.
func (l loops[T]) slice(c *slicer) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		x := engine.Elements[T](in[0])
		p, ok := c.span(in[0])
		if x == nil || !ok || !s.matches(p.size()) {
			return l.sliceByStrides(c, in[0])
		}
		if p.size() == 1 {
			return scalar(x[p.start])
		}

		to := s.output()
		dst := engine.Data[T](to)
		for i := range p.blocks {
			copy(dst[i*p.length:][:p.length], x[i*p.stride+p.start:])
		}
		return to
	}
}

// sliceByStrides copies a range with a step, or a range of a view. Gorgonia's op misreads a view that is transposed.
func (l loops[T]) sliceByStrides(c *slicer, v gorgonia.Value) gorgonia.Value {
	d, ok := v.(*tensor.Dense)
	if !ok || d.IsMasked() || d.Dims() != len(c.whole) {
		return nil
	}

	part, err := d.Slice(c.ranges()...)
	if err != nil || part.IsScalar() {
		return nil
	}
	return engine.FlatCopy(part.(*tensor.Dense))
}

// sliceGradient is zero outside of the range.
func (l loops[T]) sliceGradient(c *slicer) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		to := s.output()
		clear(to.Raw)
		if !l.addSliceGradient(engine.Data[T](to), c, in) {
			return nil
		}
		return to
	}
}

// addSliceGradient adds the gradient of a slice to its range of dx. It reports whether it could handle the operands.
func (l loops[T]) addSliceGradient(dx []T, c *slicer, in []gorgonia.Value) bool {
	p, ok := c.span(in[0])
	if !ok {
		return false
	}
	if dy, isScalar := engine.ScalarOf[T](in[1]); isScalar && p.size() == 1 {
		dx[p.start] += dy
		return true
	}

	dy := engine.Elements[T](in[1])
	if len(dy) < 2 || !in[1].Shape().Eq(c.part) {
		return false
	}
	for i := range p.blocks {
		row := dx[i*p.stride+p.start:][:p.length]
		l.Add(row, row, dy[i*p.length:])
	}
	return true
}

// concat joins the operands of n along an axis.
func (loops[T]) concat(n *gorgonia.Node, axis int) compute {
	if axis < 0 {
		return nil
	}
	var shapes []tensor.Shape
	for _, operand := range unexported.Operands(n) {
		shapes = append(shapes, operand.Shape())
	}
	isUsual := func(v gorgonia.Value, shape tensor.Shape) bool {
		return engine.Elements[T](v) != nil && slices.Equal(v.Shape(), shape)
	}

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		if !slices.EqualFunc(in, shapes, isUsual) {
			return nil
		}

		to := s.output()
		dst, at := engine.Data[T](to), 0
		for k, shape := range shapes {
			x, p := engine.Elements[T](in[k]), spanOf(s.shape, axis, at, at+shape[axis])
			for i := range p.blocks {
				copy(dst[i*p.stride+p.start:][:p.length], x[i*p.length:])
			}
			at += shape[axis]
		}
		return to
	}
}

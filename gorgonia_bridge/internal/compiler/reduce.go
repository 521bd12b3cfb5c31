package compiler

import (
	"reflect"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Sum and Max, along consecutive axes.

// reducedLayout returns the layout of the operand of a reduction, and whether its axes are consecutive.
func reducedLayout(n *gorgonia.Node, axes reflect.Value) (axisLayout, bool) {
	if axes.Len() == 0 {
		return axisLayout{}, false
	}

	first := int(axes.Index(0).Int())
	for i := range axes.Len() {
		if int(axes.Index(i).Int()) != first+i {
			return axisLayout{}, false
		}
	}

	shape, next := unexported.Operands(n)[0].Shape(), first+axes.Len()
	if first < 0 || next > len(shape) {
		return axisLayout{}, false
	}
	return layoutOf(shape, first, next), true
}

// sumOfAll is for a sum that yields a scalar.
func (loops[T]) sumOfAll(_ *fastOp, in []gorgonia.Value) gorgonia.Value {
	x := engine.Elements[T](in[0])
	if x == nil {
		return nil
	}
	return scalar(kernels.Total(x))
}

// sum is for a sum that yields a tensor.
func (l loops[T]) sum(a axisLayout) *partition {
	if a.outer > 1 || a.inner == 1 {
		return reduction(a, l.RowSums, l.Add)
	}

	// The sums of the columns of a matrix can be cut only by its rows.
	p := partitioned(a.length, a.size()*kernels.ElementCost, func(b *block[T]) { l.AddColumns(b.dst, b.in[0]) }, cut(a.size()))
	p.sumsParts = true
	return p
}

// reduction reduces the last axes with ofRows, and others by combining pairs of tensors.
func reduction[T float](a axisLayout, ofRows func(dst, x []T, width int), combine func(dst, x, y []T)) *partition {
	run := func(b *block[T]) { ofRows(b.dst, b.in[0], a.length) }
	if a.inner > 1 {
		run = func(b *block[T]) {
			for at := 0; at < len(b.dst); at += a.inner {
				kernels.FoldRows(combine, b.dst[at:][:a.inner], b.in[0][at*a.length:], a.length, a.inner)
			}
		}
	}
	return partitioned(a.outer, a.size()*kernels.ElementCost, run, cut(a.size()))
}

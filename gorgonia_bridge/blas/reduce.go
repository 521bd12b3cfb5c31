package blas

import (
	"reflect"

	"gorgonia.org/gorgonia"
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

	shape, next := operandsOf(n)[0].Shape(), first+axes.Len()
	if first < 0 || next > len(shape) {
		return axisLayout{}, false
	}
	return layoutOf(shape, first, next), true
}

// sumOfAll is for a sum that yields a scalar.
func (loops[T]) sumOfAll(_ *fastOp, in []gorgonia.Value) gorgonia.Value {
	x := elements[T](in[0])
	if x == nil {
		return nil
	}
	return scalar(total(x))
}

// sum is for a sum that yields a tensor.
func (l loops[T]) sum(a axisLayout) *partition {
	if a.outer > 1 || a.inner == 1 {
		return reduction(a, l.rowSums, l.add)
	}

	// The sums of the columns of a matrix can be cut only by its rows.
	p := partitioned(a.length, a.size()*elementCost, func(b *block[T]) { l.addColumns(b.dst, b.in[0]) }, cut(a.size()))
	p.sumsParts = true
	return p
}

// addColumns adds each row of x to sums.
func (l loops[T]) addColumns(sums, x []T) {
	width := len(sums)

	// Short rows are first added several at a time, since each addition would wait for the previous one.
	if several := chunk / width * width; several > width && len(x) >= 2*several {
		room := l.scratch.get(chunk)
		defer l.scratch.pool.Put(room)

		partial := (*room)[:several]
		foldRows(l.add, partial, x, len(x)/several, several)
		l.addColumns(sums, partial)
		x = x[len(x)-len(x)%several:]
	}

	for ; len(x) > 0; x = x[width:] {
		l.add(sums, sums, x)
	}
}

// reduction reduces the last axes with ofRows, and others by combining pairs of tensors.
func reduction[T float](a axisLayout, ofRows func(dst, x []T, width int), combine func(dst, x, y []T)) *partition {
	run := func(b *block[T]) { ofRows(b.dst, b.in[0], a.length) }
	if a.inner > 1 {
		run = func(b *block[T]) {
			for at := 0; at < len(b.dst); at += a.inner {
				foldRows(combine, b.dst[at:][:a.inner], b.in[0][at*a.length:], a.length, a.inner)
			}
		}
	}
	return partitioned(a.outer, a.size()*elementCost, run, cut(a.size()))
}

// foldRows combines some rows of x into dst. They have its length, and begin stride elements apart.
func foldRows[T float](combine func(dst, x, y []T), dst, x []T, rows, stride int) {
	copy(dst, x)
	for i := 1; i < rows; i++ {
		combine(dst, dst, x[i*stride:][:len(dst)])
	}
}

// rowSums sets each element of dst to the sum of a row of x. A sum does not depend on the number of rows.
func (l loops[T]) rowSums(dst, x []T, width int) {
	switch {
	case width < longRun:
		for i := range dst {
			dst[i] = total(x[i*width:][:width])
		}
	case width > len(l.ones):
		for i := range dst {
			dst[i] = l.total(x[i*width:][:width])
		}
	default:
		l.rowDots(dst, x, l.ones[:width])
	}
}

// rowDots multiplies each row of x by y. It repeats the last row to fill a group of four.
func (l loops[T]) rowDots(dst, x, y []T) {
	four := l.dotRows.get()
	defer l.dotRows.Put(four)

	for at := 0; at < len(dst); at += len(four.sums) {
		for i := range four.starts {
			four.starts[i] = min(at+i, len(dst)-1) * len(y)
		}
		l.fourDots(y, x, four)
		copy(dst[at:], four.sums[:])
	}
}

// rowMaxima sets each element of dst to the largest of a row of x, or to NaN if that has one.
func (l loops[T]) rowMaxima(dst, x []T, width int) {
	if l.wideRowMaxima != nil && width*sizeOf[T]() >= wideRowBytes {
		l.wideRowMaxima(dst, x[:len(dst)*width], width)
		return
	}

	for i := range dst {
		largest := x[i*width]
		for _, v := range x[i*width:][:width] {
			largest = max(largest, v)
		}
		dst[i] = largest
	}
}

// total sums x, with eight accumulators so that the additions can overlap.
func total[T float](x []T) T {
	var s0, s1, s2, s3, s4, s5, s6, s7 T
	for ; len(x) >= 8; x = x[8:] {
		s0 += x[0]
		s1 += x[1]
		s2 += x[2]
		s3 += x[3]
		s4 += x[4]
		s5 += x[5]
		s6 += x[6]
		s7 += x[7]
	}
	for _, v := range x {
		s0 += v
	}
	return (s0 + s1 + (s2 + s3)) + (s4 + s5 + (s6 + s7))
}

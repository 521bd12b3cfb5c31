package layers

import (
	"fmt"
	"hash"

	"github.com/chewxy/hm"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// Max pooling as a Gorgonia op, with its gradient, parallel over the channels. The gradient needs no
// stored indices: it searches each window for the pixel that equals the result. A place is one position
// of the window, and so one element of the result.

// A poolOp is max pooling or, with diff, its gradient. The inputs of the gradient are the images, the
// result, and the gradient of the result.
type poolOp struct {
	pureOp
	window Window
	images [4]int
	diff   bool

	// skipsNaN selects the behaviour of Gorgonia's op, in which any number is larger than NaN.
	skipsNaN bool
}

// MaxPooling returns the op of blas.MaxPool2D, for images of this shape.
func MaxPooling(w Window, images [4]int) gorgonia.Op { return poolOp{window: w, images: images} }

// GorgoniasPooling returns the op that replaces that of gorgonia.MaxPool2D, or that of its gradient.
func GorgoniasPooling(w Window, images [4]int, isGradient bool) gorgonia.Op {
	return poolOp{window: w, images: images, diff: isGradient, skipsNaN: true}
}

func (op poolOp) Hashcode() uint32      { return hashOf(op) }
func (op poolOp) WriteHash(h hash.Hash) { fmt.Fprintf(h, "ringrun %v", op) }
func (op poolOp) String() string {
	return fmt.Sprintf("max pool, gradient %t%v%v", op.diff, op.images, op.window)
}

func (op poolOp) Arity() int {
	if op.diff {
		return 3
	}
	return 1
}

func (op poolOp) Type() hm.Type { return typeOf(4, op.Arity()) }

func (op poolOp) shape() tensor.Shape {
	m := op.window.image(op.images[:])
	if op.diff {
		return tensor.Shape(op.images[:]).Clone()
	}
	return tensor.Shape{op.images[0], op.images[1], m.oh, m.ow}
}

func (op poolOp) InferShape(...gorgonia.DimSizer) (tensor.Shape, error) { return op.shape(), nil }

func (op poolOp) DiffWRT(n int) []bool {
	wrt := make([]bool, n)
	wrt[0] = !op.diff
	return wrt
}

// SymDiff adds the gradient to the graph.
func (op poolOp) SymDiff(inputs gorgonia.Nodes, output, grad *gorgonia.Node) (gorgonia.Nodes, error) {
	if op.diff {
		return nil, fmt.Errorf("blas: %v has no second derivative", op)
	}
	diff := op
	diff.diff = true
	d, err := gorgonia.ApplyOp(diff, inputs[0], output, grad)
	return gorgonia.Nodes{d}, err
}

// Do computes into new memory.
func (op poolOp) Do(inputs ...gorgonia.Value) (gorgonia.Value, error) { return doNew(op, inputs) }

// UsePreallocDo computes into the memory of a value.
func (op poolOp) UsePreallocDo(prealloc gorgonia.Value, inputs ...gorgonia.Value) (gorgonia.Value, error) {
	to, in, err := tensorsOf(op, prealloc, inputs)
	switch {
	case err != nil:
		return nil, err
	case to.Dtype() == tensor.Float32:
		pool(op, &kernels.Loops32, to.Float32s(), in)
	default:
		pool(op, &kernels.Loops64, to.Float64s(), in)
	}
	return to, nil
}

// pool computes max pooling or its gradient, channel by channel.
func pool[T float](op poolOp, l *kernels.Loops[T], to []T, in [3]*tensor.Dense) {
	w, m := op.window, op.window.image(op.images[:])
	pixels, places := m.h*m.w, m.places()
	bands, sizes := bandsOf(l, w, m), kernels.Image{W: m.w, OH: m.oh, OW: m.ow}
	x := engine.Contiguous[T](in[0])

	if !op.diff {
		kernels.ParallelFor(op.images[0]*m.channels, len(x)*kernels.ElementCost, func(i int) {
			x, y := x[i*pixels:][:pixels], to[i*places:][:places]
			if bands == nil {
				maxPool(w, m, y, x)
			}
			for _, at := range bands {
				l.PoolBand(y[at:], x[2*at:], &sizes)
			}
			if op.skipsNaN && kernels.IsNaN(l.Total(y)) {
				replaceNaN(w, m, y, x)
			}
		})
		return
	}

	y, dy := engine.Contiguous[T](in[1]), engine.Contiguous[T](in[2])
	kernels.ParallelFor(op.images[0]*m.channels, len(x)*kernels.ElementCost, func(i int) {
		x, dx := x[i*pixels:][:pixels], to[i*pixels:][:pixels]
		y, dy := y[i*places:][:places], dy[i*places:][:places]
		clear(dx)
		if bands == nil {
			poolGradient(w, m, dx, x, y, dy)
		}
		for _, at := range bands {
			l.PoolBandDiff(dx[2*at:], x[2*at:], y[at:], dy[at:], &sizes)
		}
	})
}

// bandsOf returns the first columns of the bands that cover the result, or nil if PoolBand does not apply. The last band
// may overlap the previous one.
func bandsOf[T float](l *kernels.Loops[T], w Window, m image) (columns []int) {
	width := kernels.BandBytes / kernels.SizeOf[T]()
	if l.PoolBand == nil || !w.is2x2(m) || m.ow < width {
		return nil
	}
	for at := 0; at < m.ow; at += width {
		columns = append(columns, min(at, m.ow-width))
	}
	return columns
}

// replaceNaN replaces each NaN in the result of a channel by the largest number in its window, if there is one.
func replaceNaN[T float](w Window, m image, y, x []T) {
	for place := range y {
		top, bottom := w.cells(0, place/m.ow, m.h)
		left, right := w.cells(1, place%m.ow, m.w)
		for r := top; r < bottom; r++ {
			for _, v := range x[r*m.w+left : r*m.w+right] {
				if kernels.IsNaN(y[place]) || v > y[place] {
					y[place] = v
				}
			}
		}
	}
}

// cells returns the range of pixels that the window covers at a place, along an axis of n pixels.
func (w Window) cells(axis, place, n int) (lo, hi int) {
	at := place*w.stride[axis] - w.Pad[axis]
	return max(at, 0), min(at+w.Kernel[axis], n)
}

// is2x2 reports whether the window is the usual 2×2 one, which covers each pixel once.
func (w Window) is2x2(m image) bool {
	return w.Kernel == [2]int{2, 2} && w.stride == [2]int{2, 2} && w.Pad == [2]int{} && 2*m.oh <= m.h && 2*m.ow <= m.w
}

// maxPool writes the largest pixel at each place of a channel.
func maxPool[T float](w Window, m image, y, x []T) {
	for py := range m.oh {
		top, bottom := w.cells(0, py, m.h)
		row := y[py*m.ow:][:m.ow]
		if w.is2x2(m) {
			a, b := x[top*m.w:][:2*m.ow], x[(top+1)*m.w:][:2*m.ow]
			for px := range row {
				row[px] = max(max(a[2*px], a[2*px+1]), max(b[2*px], b[2*px+1]))
			}
			continue
		}
		for px := range row {
			left, right := w.cells(1, px, m.w)
			best := x[top*m.w+left]
			for r := top; r < bottom; r++ {
				for _, v := range x[r*m.w+left : r*m.w+right] {
					best = max(best, v)
				}
			}
			row[px] = best
		}
	}
}

// poolGradient adds the gradient of each place to the first pixel that was the largest there.
func poolGradient[T float](w Window, m image, dx, x, y, dy []T) {
	for py := range m.oh {
		top, bottom := w.cells(0, py, m.h)
		if w.is2x2(m) {
			at, n := top*m.w, 2*m.ow
			poolGradient2x2(dx[at:][:n], dx[at+m.w:][:n], x[at:][:n], x[at+m.w:][:n], y[py*m.ow:][:m.ow], dy[py*m.ow:][:m.ow])
			continue
		}
		for px := range m.ow {
			left, right := w.cells(1, px, m.w)
			if i := first(x, y[py*m.ow+px], m.w, top, bottom, left, right); i >= 0 {
				dx[i] += dy[py*m.ow+px]
			}
		}
	}
}

// poolGradient2x2 is poolGradient for two rows of pixels and a 2×2 window.
func poolGradient2x2[T float](da, db, a, b, y, dy []T) {
	for i, v := range y {
		switch {
		case a[2*i] == v:
			da[2*i] = dy[i]
		case a[2*i+1] == v:
			da[2*i+1] = dy[i]
		case b[2*i] == v:
			db[2*i] = dy[i]
		case b[2*i+1] == v:
			db[2*i+1] = dy[i]
		}
	}
}

// first returns the first pixel of a rectangle that equals v, or -1 if v is NaN.
func first[T float](x []T, v T, width, top, bottom, left, right int) int {
	for r := top; r < bottom; r++ {
		for i := r*width + left; i < r*width+right; i++ {
			if x[i] == v {
				return i
			}
		}
	}
	return -1
}

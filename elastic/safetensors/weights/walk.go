package weights

import (
	"iter"

	"github.com/ringrun/ringrun/allreduce"
)

// A cursor iterates over the elements of a tensor in file order (row-major), even if the tensor is
// transposed in memory. It works on pieces of up to pieceLen elements, so the tensor is never copied
// whole. Writing gets the elements with take, and reading stores them with put.
type cursor struct {
	memory  allreduce.Vector
	shape   []int
	strides []int
	index   []int            // of the next element, per dimension
	at      int              // offset of the next element in memory
	piece   allreduce.Vector // buffer for take, if the tensor is strided
}

// pieceLen is how many elements are converted at a time.
const pieceLen = 64 << 10

func (t Tensor) cursor() *cursor {
	w := &cursor{memory: t.memory, shape: []int{t.memory.Len()}, strides: []int{1}}
	if t.strides != nil {
		w.shape, w.strides = t.Shape, t.strides
		w.piece = allreduce.Of(make([]float32, pieceLen))
		if t.memory.Type() == allreduce.Float64 {
			w.piece = allreduce.Of(make([]float64, pieceLen))
		}
	}
	w.index = make([]int, len(w.shape))
	return w
}

// A run is a sequence of elements with a constant stride, both in memory and in a piece of the file.
type run struct {
	length   int
	at, step int // offset and stride in memory
	to, by   int // offset and stride in the piece
}

// each calls f for the next n elements, in runs. Where they cover several whole rows, the runs follow
// rows or columns, whichever has the shorter stride in memory.
func (w *cursor) each(n int, f func(run)) {
	last, done := len(w.shape)-1, 0
	for done < n {
		length, rows, across := min(n-done, w.shape[last]-w.index[last]), 1, 0
		if last > 0 && length == w.shape[last] {
			rows, across = min((n-done)/length, w.shape[last-1]-w.index[last-1]), w.strides[last-1]
		}
		if across < w.strides[last] && rows > 1 {
			for i := range length {
				f(run{rows, w.at + i*w.strides[last], across, done + i, length})
			}
		} else {
			for i := range rows {
				f(run{length, w.at + i*across, w.strides[last], done + i*length, 1})
			}
		}
		done += rows * length
		w.move(length, rows, across)
	}
}

// move advances the cursor by rows rows of length elements. across is the stride between rows.
func (w *cursor) move(length, rows, across int) {
	last := len(w.shape) - 1
	if rows > 1 {
		w.index[last-1] += rows - 1
		w.at += (rows - 1) * across
	}
	w.index[last] += length
	w.at += length * w.strides[last]
	for d := last; d > 0 && w.index[d] == w.shape[d]; d-- {
		w.at += w.strides[d-1] - w.index[d]*w.strides[d]
		w.index[d] = 0
		w.index[d-1]++
	}
}

// take returns the next n elements, at most pieceLen. They are valid until the next call.
func (w *cursor) take(n int) allreduce.Vector {
	if w.piece.Len() == 0 {
		w.at += n
		return w.memory.Slice(w.at-n, w.at)
	}
	if w.memory.Type() == allreduce.Float64 {
		gather[float64](w, n)
	} else {
		gather[float32](w, n)
	}
	return w.piece.Slice(0, n)
}

func gather[T allreduce.Element](w *cursor, n int) {
	to, from := allreduce.Elements[T](w.piece), allreduce.Elements[T](w.memory)
	w.each(n, func(r run) {
		for i := range r.length {
			to[r.to+i*r.by] = from[r.at+i*r.step]
		}
	})
}

// put stores x in the next elements.
func (w *cursor) put(x []float64) {
	if w.memory.Type() == allreduce.Float64 {
		scatter[float64](w, x)
	} else {
		scatter[float32](w, x)
	}
}

func scatter[T float32 | float64](w *cursor, x []float64) {
	to := allreduce.Elements[T](w.memory)
	w.each(len(x), func(r run) {
		for i := range r.length {
			to[r.at+i*r.step] = T(x[r.to+i*r.by])
		}
	})
}

// pieces yields all elements, up to pieceLen at a time.
func (t Tensor) pieces() iter.Seq[allreduce.Vector] {
	return func(yield func(allreduce.Vector) bool) {
		w := t.cursor()
		for left := t.memory.Len(); left > 0; left -= pieceLen {
			if !yield(w.take(min(left, pieceLen))) {
				return
			}
		}
	}
}

// rows yields the elements in rows of the given length. A row longer than pieceLen comes in parts; the
// second value is true for the first part of a row.
func (t Tensor) rows(length int) iter.Seq2[allreduce.Vector, bool] {
	return func(yield func(allreduce.Vector, bool) bool) {
		w := t.cursor()
		for at := 0; at < t.memory.Len(); {
			n := min(t.memory.Len()-at, pieceLen/length*length)
			if length > pieceLen {
				n = min(pieceLen, length-at%length)
			}
			x := w.take(n)
			for lo := 0; lo < n; lo += length {
				if !yield(x.Slice(lo, min(lo+length, n)), (at+lo)%length == 0) {
					return
				}
			}
			at += n
		}
	}
}

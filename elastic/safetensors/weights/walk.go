package weights

import (
	"iter"

	"github.com/ringrun/ringrun/allreduce"
)

// A walk visits the elements of a tensor in the order of a file, row by row, even if it is
// transposed in memory. Writing gets them with take, and reading stores them with put.
type walk struct {
	memory allreduce.Vector
	shape  []int
	steps  []int
	index  []int
	at     int              // in memory
	piece  allreduce.Vector // for elements that do not lie side by side
}

// pieceLen is how many elements are converted at a time.
const pieceLen = 64 << 10

func (t Tensor) walk() *walk {
	w := &walk{memory: t.memory, shape: []int{t.memory.Len()}, steps: []int{1}}
	if t.steps != nil {
		w.shape, w.steps = t.Shape, t.steps
		w.piece = allreduce.Of(make([]float32, pieceLen))
		if t.memory.Type() == allreduce.Float64 {
			w.piece = allreduce.Of(make([]float64, pieceLen))
		}
	}
	w.index = make([]int, len(w.shape))
	return w
}

// A run is elements at equal distances, both in memory and in a piece of the file.
type run struct {
	length   int
	at, step int // in memory
	to, by   int // in the piece
}

// each calls f for the next n elements, in runs. Of several whole rows it makes runs in the
// direction that has the shorter stride in memory.
func (w *walk) each(n int, f func(run)) {
	last, done := len(w.shape)-1, 0
	for done < n {
		length, rows, across := min(n-done, w.shape[last]-w.index[last]), 1, 0
		if last > 0 && length == w.shape[last] {
			rows, across = min((n-done)/length, w.shape[last-1]-w.index[last-1]), w.steps[last-1]
		}
		if across < w.steps[last] && rows > 1 {
			for i := range length {
				f(run{rows, w.at + i*w.steps[last], across, done + i, length})
			}
		} else {
			for i := range rows {
				f(run{length, w.at + i*across, w.steps[last], done + i*length, 1})
			}
		}
		done += rows * length
		w.move(length, rows, across)
	}
}

// move advances by so many rows.
func (w *walk) move(length, rows, across int) {
	last := len(w.shape) - 1
	if rows > 1 {
		w.index[last-1] += rows - 1
		w.at += (rows - 1) * across
	}
	w.index[last] += length
	w.at += length * w.steps[last]
	for d := last; d > 0 && w.index[d] == w.shape[d]; d-- {
		w.at += w.steps[d-1] - w.index[d]*w.steps[d]
		w.index[d] = 0
		w.index[d-1]++
	}
}

// take returns the next n elements, at most pieceLen. They are valid until the next call.
func (w *walk) take(n int) allreduce.Vector {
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

func gather[T allreduce.Element](w *walk, n int) {
	to, from := allreduce.Elements[T](w.piece), allreduce.Elements[T](w.memory)
	w.each(n, func(r run) {
		for i := range r.length {
			to[r.to+i*r.by] = from[r.at+i*r.step]
		}
	})
}

// put stores x in the next elements.
func (w *walk) put(x []float64) {
	if w.memory.Type() == allreduce.Float64 {
		scatter[float64](w, x)
	} else {
		scatter[float32](w, x)
	}
}

func scatter[T float32 | float64](w *walk, x []float64) {
	to := allreduce.Elements[T](w.memory)
	w.each(len(x), func(r run) {
		for i := range r.length {
			to[r.at+i*r.step] = T(x[r.to+i*r.by])
		}
	})
}

// pieces yields all elements, some at a time.
func (t Tensor) pieces() iter.Seq[allreduce.Vector] {
	return func(yield func(allreduce.Vector) bool) {
		w := t.walk()
		for left := t.memory.Len(); left > 0; left -= pieceLen {
			if !yield(w.take(min(left, pieceLen))) {
				return
			}
		}
	}
}

// rows yields the elements in rows of a length. A row longer than pieceLen comes in parts; the second
// value says whether a row begins with the part.
func (t Tensor) rows(length int) iter.Seq2[allreduce.Vector, bool] {
	return func(yield func(allreduce.Vector, bool) bool) {
		w := t.walk()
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

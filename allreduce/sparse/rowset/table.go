package rowset

import (
	"iter"
	"slices"

	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// The operations on the rows of a set. Rows of a large table are in no cache, and neither are their entries of the
// page table, so all loops prefetch them.

// ahead is how many rows are prefetched at a time.
const ahead = 64

// Ahead yields rows with their indices, and prefetches each from a table well before it is yielded.
func Ahead(table []byte, rows []int, rowBytes int) iter.Seq2[int, int] {
	return func(yield func(i, row int) bool) {
		simd.Prefetch(table, rows[:min(ahead, len(rows))], rowBytes)
		for i, row := range rows {
			if next := i + ahead; i%ahead == 0 && next < len(rows) {
				simd.Prefetch(table, rows[next:min(next+ahead, len(rows))], rowBytes)
			}
			if !yield(i, row) {
				return
			}
		}
	}
}

// pieceBytes is how much of a whole table a kernel gets at a time, since it cannot be preempted.
const pieceBytes = 1 << 20

// ranges calls f with the bounds, in bytes, of the rows of two tables. The second may be nil.
func (s *Set) ranges(x, y []byte, f func(lo, hi int)) {
	each := s.rowBytes()
	if s.full {
		for lo := 0; lo < len(x); lo += pieceBytes {
			f(lo, min(lo+pieceBytes, len(x)))
		}
		return
	}
	for rows := range slices.Chunk(s.List(), 2*ahead) {
		simd.Prefetch(x, rows, each)
		simd.Prefetch(y, rows, each)
		for _, row := range rows {
			f(row*each, (row+1)*each)
		}
	}
}

// Zero sets the rows of x to zero.
func (s *Set) Zero(x []byte) {
	if s.full {
		clear(x)
		return
	}
	s.ranges(x, nil, func(lo, hi int) { clear(x[lo:hi]) })
}

// Copy copies the rows from one table to another.
func (s *Set) Copy(to, from []byte) {
	if s.full {
		copy(to, from)
		return
	}
	s.ranges(to, from, func(lo, hi int) { copy(to[lo:hi], from[lo:hi]) })
}

// Add adds the rows of one table to another.
func (s *Set) Add(to, from []byte) {
	s.ranges(to, from, func(lo, hi int) { s.add(to[lo:hi], from[lo:hi]) })
}

func (s *Set) add(to, from []byte) {
	if s.size == 4 {
		simd.Float32.Add(floats[float32](to), floats[float32](from))
	} else {
		simd.Float64.Add(floats[float64](to), floats[float64](from))
	}
}

// Scale multiplies the rows of x by a number.
func (s *Set) Scale(x []byte, by float64) {
	s.ranges(x, nil, func(lo, hi int) {
		if s.size == 4 {
			simd.Float32.Scale(floats[float32](x[lo:hi]), float32(by))
		} else {
			simd.Float64.Scale(floats[float64](x[lo:hi]), by)
		}
	})
}

// BlockLen returns how many rows to pack at a time, so that several such blocks fit the fastest cache.
func (s *Set) BlockLen() int { return max(1, 8<<10/s.rowBytes()) }

// Packed yields the elements of the rows of x, in blocks that are valid until the next one.
func (s *Set) Packed(x []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if s.full {
			yield(x)
			return
		}
		for rows := range slices.Chunk(s.List(), s.BlockLen()) {
			if s.block = s.Pack(s.block[:0], x, rows); !yield(s.block) {
				return
			}
		}
	}
}

// Pack appends some rows of x to packed.
func (s *Set) Pack(packed, x []byte, rows []int) []byte {
	each, at := s.rowBytes(), len(packed)
	packed = slices.Grow(packed, each*len(rows))[:at+each*len(rows)]
	for i, row := range Ahead(x, rows, each) {
		copy(packed[at+i*each:][:each], x[row*each:])
	}
	return packed
}

// Unpack is the inverse of Pack: it copies packed to some rows of x.
func (s *Set) Unpack(x, packed []byte, rows []int) {
	each := s.rowBytes()
	for i, row := range Ahead(x, rows, each) {
		copy(x[row*each:][:each], packed[i*each:])
	}
}

// AddPacked is like Unpack, but adds. The rows may be in any order, and repeat.
func (s *Set) AddPacked(x, packed []byte, rows []int) {
	each := s.rowBytes()
	for i, row := range Ahead(x, rows, each) {
		s.add(x[row*each:][:each], packed[i*each:][:each])
	}
}

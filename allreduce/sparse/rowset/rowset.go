// Package rowset keeps track of the rows of a table that may not be zero, and works on these rows only.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// A table is the memory of a tensor of float32 or float64, passed as bytes; its rows are equally long and
// follow each other.
package rowset

import (
	"math/bits"
	"slices"
	"unsafe"
)

// A Set holds numbers of rows of tables of one shape. Its operations take time in proportion to the rows
// that it holds; on a full set they are those of whole slices.
type Set struct {
	rows, width, size int

	full     bool
	list     []int    // unless full
	unsorted bool     // list may be out of order, and have a number twice
	marks    []uint64 // a bit for each row, zero except in sort
	block    []byte   // see Packed
}

// New returns an empty set for tables of so many rows, of width elements of size bytes.
func New(rows, width, size int) Set { return Set{rows: rows, width: width, size: size} }

// Shape returns the arguments of New.
func (s *Set) Shape() (rows, width, size int) { return s.rows, s.width, s.size }

func (s *Set) rowBytes() int { return s.width * s.size }

// Clear makes the set empty.
func (s *Set) Clear() { s.full, s.list, s.unsorted = false, s.list[:0], false }

// Fill adds all rows. It is for a table of which nothing is known.
func (s *Set) Fill() { s.full = true }

// Full reports whether Fill was called since the last Clear.
func (s *Set) Full() bool { return s.full }

// Insert adds rows, which must be in the table. They may be in any order, and repeat.
func (s *Set) Insert(rows ...int) {
	if s.full || len(rows) == 0 {
		return
	}
	s.list, s.unsorted = append(s.list, rows...), true
	if len(s.list) > 2*s.rows {
		s.sort()
	}
}

// Include adds the rows of another set.
func (s *Set) Include(o *Set) {
	switch {
	case s.full || o.full:
		s.Fill()
	case len(s.list) == 0:
		s.list = append(s.list, o.List()...)
	default:
		s.Insert(o.List()...)
	}
}

// Assign makes s hold these rows, which must be in ascending order.
func (s *Set) Assign(rows []int) {
	s.Clear()
	s.list = append(s.list, rows...)
}

// Len returns the number of rows.
func (s *Set) Len() int {
	if s.full {
		return s.rows
	}
	return len(s.List())
}

// List returns the rows of a set that is not full, in ascending order. It is valid until the set changes.
func (s *Set) List() []int {
	if s.unsorted {
		s.sort()
	}
	return s.list
}

// sort orders the list by marking its rows, unless it is so short that reading all marks takes longer.
func (s *Set) sort() {
	if s.unsorted = false; len(s.list) < s.rows/4096 {
		slices.Sort(s.list)
		s.list = slices.Compact(s.list)
		return
	}
	if s.marks == nil {
		s.marks = make([]uint64, (s.rows+63)/64)
	}
	for _, row := range s.list {
		s.marks[row>>6] |= 1 << (row & 63)
	}
	s.list = s.list[:0]
	for i, word := range s.marks {
		for s.marks[i] = 0; word != 0; word &= word - 1 {
			s.list = append(s.list, i<<6+bits.TrailingZeros64(word))
		}
	}
}

// Narrow keeps only the rows in which any bit of x is set. So a negative zero counts.
func (s *Set) Narrow(x []byte) {
	if s.full {
		s.search(x)
		return
	}

	each, kept := s.rowBytes(), s.List()[:0]
	for _, row := range Ahead(x, s.list, each) {
		if !Empty(x[row*each:][:each]) {
			kept = append(kept, row)
		}
	}
	s.list = kept
}

// Empty reports whether no bit of some elements is set.
func Empty(x []byte) bool { return firstSet(x) == len(x) }

// isZero reports whether all elements are 0 or -0.
func (s *Set) isZero(x []byte) bool {
	if s.size == 4 {
		return !slices.ContainsFunc(floats[float32](x), func(v float32) bool { return v != 0 })
	}
	return !slices.ContainsFunc(floats[float64](x), func(v float64) bool { return v != 0 })
}

// Outside returns the first row from lo to hi-1 that is not in the set although it is not zero in x, or -1.
func (s *Set) Outside(x []byte, lo, hi int) int {
	if s.full {
		return -1
	}
	each, list := s.rowBytes(), s.List()
	next, _ := slices.BinarySearch(list, lo)
	for lo < hi {
		end := hi
		if next < len(list) {
			end = min(hi, list[next])
		}
		switch row := lo + firstSet(x[lo*each:end*each])/each; {
		case row == end:
			lo, next = end+1, next+1
		case s.isZero(x[row*each:][:each]):
			lo = row + 1
		default:
			return row
		}
	}
	return -1
}

// samples is how many rows Estimate reads. Its standard error is then at most 3 % of the table.
const samples = 256

// Estimate returns how many rows the set has; of a full set, about how many Narrow would keep.
func (s *Set) Estimate(x []byte) int {
	if !s.full {
		return s.Len()
	}
	each, n, found := s.rowBytes(), min(samples, s.rows), 0
	for i := range n {
		lo, hi := int(int64(i)*int64(s.rows)/int64(n)), int(int64(i+1)*int64(s.rows)/int64(n))
		row := lo + int(uint32(i)*2654435761>>1)%(hi-lo) // not evenly spaced, as the touched rows may be
		if !Empty(x[row*each:][:each]) {
			found++
		}
	}
	return int(int64(found) * int64(s.rows) / int64(n))
}

// firstSet returns the offset of the first four bytes of x that are not zero, or len(x).
func firstSet(x []byte) int {
	words, i := unsafe.Slice((*uint32)(unsafe.Pointer(unsafe.SliceData(x))), len(x)/4), 0
	for i < len(words) && words[i] == 0 {
		if i++; uintptr(unsafe.Pointer(&words[i-1]))%8 == 0 {
			continue
		}
		for ; i+16 <= len(words); i += 16 {
			if w := (*[8]uint64)(unsafe.Pointer(&words[i])); w[0]|w[1]|w[2]|w[3]|w[4]|w[5]|w[6]|w[7] != 0 {
				break
			}
		}
		for end := min(i+16, len(words)); i < end && words[i] == 0; {
			i++
		}
	}
	return 4 * i
}

func floats[T float32 | float64](x []byte) []T {
	return unsafe.Slice((*T)(unsafe.Pointer(unsafe.SliceData(x))), uintptr(len(x))/unsafe.Sizeof(T(0)))
}

package rowset

import "math/bits"

// The search of a whole table. It reads a page without a branch that depends on the data, which keeps many loads in
// flight, and then visits only the lines that are not zero. Lines and pages count from the start of the table.

const (
	lineBytes = 64
	pageBytes = 64 * lineBytes
)

// search makes the set that of the rows in which any bit of x is set.
func (s *Set) search(x []byte) {
	s.Clear()
	each := s.rowBytes()
	x = x[:s.rows*each]

	done := 0 // the rows before this byte are decided
	visit := func(lo, hi int) {
		for lo = max(lo, done); lo < hi; lo = done {
			row := lo / each
			end := (row + 1) * each
			if done = min(end, hi); !Empty(x[lo:done]) {
				s.list, done = append(s.list, row), end
			}
		}
	}

	at := 0
	for ; at+pageBytes <= len(x); at += pageBytes {
		if at+pageBytes <= done {
			continue
		}
		for lines := setLines((*[pageBytes]byte)(x[at:])); lines != 0; lines &= lines - 1 {
			lo := at + lineBytes*bits.TrailingZeros64(lines)
			visit(lo, lo+lineBytes)
		}
	}
	visit(at, len(x))
}

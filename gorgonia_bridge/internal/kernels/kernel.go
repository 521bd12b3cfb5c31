package kernels

import "math"

// A kernel is the set of innermost loops for one element type and one kind of processor. The variables
// Loops32 and Loops64 hold the best ones for this machine. This file has the kernel in plain Go.
type kernel[T float] struct {
	name string
	elementLoops[T]

	// For the matrix product; see product.go.
	tiling[T]
	copyLeft   stripCopier[T] // for strips of A
	Interleave interleaver[T]
	Dot        func(x, y []T) T // of equal length
	fourDots   func(x, b []T, four *dotRow[T])
	unpacked   int // if A has at most this many rows, B is not packed
	panelBytes int // about the size of a block of B
	latency    int // a tile of fewer rows takes as long as one of this many

	// tall, if not nil, has taller and narrower tiles with the same results. They take the 9 or 10 rows of a 3×3 filter
	// or of ten classes in one pass over B. They cannot read a packed A.
	tall *kernel[T]

	// wide, if not nil, has wider tiles for a single row, with the same results. With few sums, each would wait for its last
	// addition.
	wide *kernel[T]

	workspaces FreeList[workspace[T]]
	grids      FreeList[grid[T]]
}

// A tiling has the tiles of one instruction set.
type tiling[T float] struct {
	lanes     int            // the elements in a vector register
	tiles     [][]tile[T]    // by the number of rows, then by that of vectors in a row; index 0 is for one
	copyRight stripCopier[T] // for strips of B

	// dotTile sums the first k terms, a positive multiple of dotTileBytes. It is nil without assembly.
	dotTile func(k int, a, b []T, t *dotTile[T])
}

// A tile computes blocks of C that fit in registers, from left to right. It multiplies one strip of A by successive
// strips of B.
type tile[T float] func(a, b, c []T, r *tileRow)

// A tileRow describes the work of one call of a tile. Distances are in elements.
type tileRow struct {
	count, k     int  // the number of blocks, and of terms in each sum
	aRow, aCol   int  // the distances between the rows of A, and between its columns
	bRow, bStrip int  // the distances between the rows of B, and between its strips
	cRow         int  // the distance between the rows of C
	lastLanes    int  // how many elements of the last vector in a row of a block belong to C
	add          bool // whether the product is added to C, or replaces it
	prefetch     bool // whether the next rows of B are prefetched
}

// maxRows and maxCols return the size of the largest tile.
func (t *tiling[T]) maxRows() int { return len(t.tiles) }
func (t *tiling[T]) maxCols() int { return len(t.tiles[0]) * t.lanes }

// nextRows returns how many of the remaining rows of C come next, in tiles of one height. The last two tiles share their
// rows evenly, since a short tile would be limited by the latency of its additions.
func (t *tiling[T]) nextRows(remaining int) (rows, height int) {
	switch most := t.maxRows(); {
	case remaining <= most:
		return remaining, remaining
	case remaining < 2*most:
		return remaining / 2, remaining / 2
	case remaining >= blockM+most:
		return blockM, most
	default:
		return (remaining/most - 1) * most, most
	}
}

// CeilDiv avoids a 64-bit division where it can: on some processors these take a tenth of the time of a small product.
func CeilDiv(n, by int) int {
	n += by - 1
	if n <= math.MaxInt32 {
		return int(uint32(n) / uint32(by))
	}
	return n / by
}

// plainKernel returns the kernel in Go.
func plainKernel[T float]() *kernel[T] {
	kern := &kernel[T]{
		name:         "generic",
		elementLoops: plainElementLoops[T](),
		tiling:       tiling[T]{lanes: plainCols, copyRight: plainCopier[T](plainCols)},
		copyLeft:     plainCopier[T](leftWidth),
		Interleave:   PlainInterleave[T],
		Dot:          plainDot[T],
		fourDots:     plainFourDots[T],
		unpacked:     0, // plainSums requires a packed B
		panelBytes:   smallPanel,
		latency:      1,
	}
	for rows := 1; rows <= plainRows; rows++ {
		kern.tiles = append(kern.tiles, []tile[T]{plainTile[T](rows)})
	}
	return kern
}

// The size of the generic tile: more accumulators would not fit the registers of every processor.
const plainRows, plainCols = 4, 2

func plainTile[T float](rows int) tile[T] {
	return func(a, b, c []T, r *tileRow) {
		var strip [plainRows][]T
		for i := range strip {
			strip[i] = a[min(i, rows-1)*r.aRow:][:(r.k-1)*r.aCol+1]
		}

		for block := range r.count {
			sums := plainSums(&strip, r.aCol, b[block*r.bStrip:][:plainCols*r.k])
			for i := range rows {
				to := c[i*r.cRow+block*plainCols:][:r.lastLanes]
				for j, v := range sums[i][:len(to)] {
					if r.add {
						v += to[j]
					}
					to[j] = v
				}
			}
		}
	}
}

// plainSums multiplies rows of equal length, whose elements are step apart, by a packed strip.
func plainSums[T float](a *[plainRows][]T, step int, b []T) [plainRows][plainCols]T {
	n := uint(len(a[0]))
	row0, row1, row2, row3 := a[0][:n], a[1][:n], a[2][:n], a[3][:n]

	var s00, s01, s10, s11, s20, s21, s30, s31 T
	for i, j := uint(0), 0; i < n && j < len(b)-1; i, j = i+uint(step), j+plainCols {
		a0, a1, a2, a3 := row0[i], row1[i], row2[i], row3[i]
		b0, b1 := b[j], b[j+1]
		s00 += a0 * b0
		s01 += a0 * b1
		s10 += a1 * b0
		s11 += a1 * b1
		s20 += a2 * b0
		s21 += a2 * b1
		s30 += a3 * b0
		s31 += a3 * b1
	}
	return [plainRows][plainCols]T{{s00, s01}, {s10, s11}, {s20, s21}, {s30, s31}}
}

// plainDot uses four accumulators, so that the additions can overlap.
func plainDot[T float](x, y []T) T {
	y = y[:len(x)]
	var s0, s1, s2, s3 T
	i := 0
	for ; i+4 <= len(x); i += 4 {
		s0 += x[i] * y[i]
		s1 += x[i+1] * y[i+1]
		s2 += x[i+2] * y[i+2]
		s3 += x[i+3] * y[i+3]
	}
	for ; i < len(x); i++ {
		s0 += x[i] * y[i]
	}
	return (s0 + s1) + (s2 + s3)
}

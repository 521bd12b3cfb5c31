package kernels

// Packing copies a block of a matrix into strips, in the order in which tiles read them. A strip holds
// width elements of each of k lines.
//
//	            strip 0         strip 1
//	line 0   | 0  1  2  3 |  4  5  6  7 | 8 …
//	line 1   | …
//
//	packed   | line 0 of strip 0 | line 1 of strip 0 | … | line 0 of strip 1 | …
//
// For the right operand, a line is a row of B, and for the left one a column of A. The unused part of a strip
// may keep old data, whose products are never stored.

// A stripCopier packs one strip of a fixed width, from k lines of cols contiguous elements that are ld elements apart.
type stripCopier[T float] func(k, cols int, src []T, ld int, dst []T, scale T)

// An interleaver transposes: dst[i*step+j] = scale*src[j*ld+i], for i < k and j < cols.
type interleaver[T float] func(k, cols int, src []T, ld int, dst []T, step int, scale T)

// leftWidth is the width of a packed strip of A. Only the tiles of kernel.tall have more rows.
const leftWidth = 8

const (
	// Packing A does not pay for a B of at most fewColumns.
	fewColumns = 96

	// Lines of more than longLine bytes are packed a few at a time for all strips, in the order of memory.
	longLine = 512
)

// A panel is a block of A or B as tiles read it, in place or packed.
type panel[T float] struct {
	matrix[T]     // the first strip
	strip     int // the distance between strips
}

// right prepares k×n elements of B, from element (l, j) on. Packing pays only if many rows of A use them.
func (p *product[T]) right(w *workspace[T], l, j, k, n int) panel[T] {
	kern, b := p.kern, p.b.from(l, j)
	wide := kern.maxCols()

	unpacked := kern.unpacked
	switch {
	case b.collides():
		unpacked /= 2
	case b.isCompact():
		unpacked *= 4
	}
	if b.col == 1 && p.scaleB == 1 && p.m <= unpacked {
		return panel[T]{b, wide}
	}

	kern.packRight(w.b[:], b, k, n, p.scaleB)
	return panel[T]{matrix[T]{w.b[:], wide, 1}, wide * k}
}

// isCompact reports whether the lines are about as close together as in a packed strip.
func (x matrix[T]) isCompact() bool { return max(x.row, x.col)*SizeOf[T]() <= 256 }

// Lines that are a multiple of collidingBytes apart fall into few sets of the caches, and evict each other.
const collidingBytes = 2048

func (x matrix[T]) collides() bool { return max(x.row, x.col)*SizeOf[T]()%collidingBytes == 0 }

// packRight packs k×n elements of B.
func (kern *kernel[T]) packRight(dst []T, b matrix[T], k, n int, scale T) {
	wide := kern.maxCols()
	if b.col == 1 {
		kern.copyRight.pack(dst, b, k, n, wide, wide, scale)
		return
	}
	for j := 0; j < n; j += wide {
		kern.Interleave(k, min(wide, n-j), b.data[j*b.col:], b.col, dst[j*k:], wide, scale)
	}
}

// packsLeft reports whether A is copied for n columns of B.
func (p *product[T]) packsLeft(n int) bool {
	isScattered := (p.a.col != 1 && !p.a.isCompact()) || p.a.collides()
	return p.scaleA != 1 || (isScattered && n > fewColumns)
}

// packLeft packs k columns of a transposed A, from column l on. It leaves out the last rows, whose tiles may be shorter.
func (p *product[T]) packLeft(w *workspace[T], l, k int) {
	high := p.kern.maxRows()
	strips := max(p.m/high-1, 0)
	p.packedRows = strips * high
	if len(w.packed) < strips*leftWidth*k {
		w.packed = make([]T, strips*leftWidth*k)
	}
	p.kern.copyLeft.pack(w.packed, p.a.from(0, l).transposed(), k, p.packedRows, high, leftWidth, p.scaleA)
}

// left prepares m×k elements of A, from element (i, l) on, for n columns of B. Its strips have high rows.
// Tiles read A element by element, so most blocks need no copy.
func (p *product[T]) left(w *workspace[T], i, l, m, k, n, high int) panel[T] {
	a := p.a.from(i, l)
	if i < p.packedRows {
		return panel[T]{matrix[T]{w.packed[i/high*leftWidth*k:], 1, leftWidth}, leftWidth * k}
	}
	if !p.packsLeft(n) {
		return panel[T]{a, high * a.row}
	}

	if a.col != 1 {
		p.kern.copyLeft.pack(w.a[:], a.transposed(), k, m, high, leftWidth, p.scaleA)
		return panel[T]{matrix[T]{w.a[:], 1, leftWidth}, leftWidth * k}
	}

	for row := range m {
		p.kern.Scale(w.a[row*paddedK:][:k], a.data[row*a.row:][:k], p.scaleA)
	}
	return panel[T]{matrix[T]{w.a[:], paddedK, 1}, high * paddedK}
}

// pack packs k contiguous lines of n elements, step of which go to each strip.
func (copyStrip stripCopier[T]) pack(dst []T, src matrix[T], k, n, step, width int, scale T) {
	band := k
	if n*SizeOf[T]() > longLine {
		band = 8 // the assembly prefetches so many lines ahead
	}

	for l := 0; l < k; l += band {
		at := l * width
		for j := 0; j < n; j += step {
			lines := min(band, k-l)
			copyStrip(lines, min(step, n-j), src.data[l*src.row+j:], src.row, dst[at:][:lines*width], scale)
			at += k * width
		}
	}
}

func plainCopier[T float](width int) stripCopier[T] {
	return func(k, cols int, src []T, ld int, dst []T, scale T) {
		for i := range k {
			plainScale(dst[i*width:], src[i*ld:][:cols], scale)
		}
	}
}

// PlainInterleave is the interleaver in Go.
func PlainInterleave[T float](k, cols int, src []T, ld int, dst []T, step int, scale T) {
	for j := range cols {
		for i, v := range src[j*ld:][:k] {
			dst[i*step+j] = scale * v
		}
	}
}

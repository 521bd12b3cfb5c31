package kernels

// Products whose rows of A and columns of B are both contiguous, and whose C is so small that transposing an operand for
// the tiles would take as long as multiplying. The gradient of a first convolution's filters is one.
//
// A conversion T(…) keeps the compiler from fusing a product with a sum, which it would do on arm64 but not on amd64.

// computeDots multiplies one row by each column. It repeats the last column to fill a group of four.
func (p *product[T]) computeDots(w *workspace[T]) {
	four := &w.dotRow
	for l := 0; l < p.k; l += dotK {
		k := min(dotK, p.k-l)
		x := w.a[:k]
		Gather(x, p.a.data[l*p.a.col:], p.a.col)
		if p.scaleA != 1 {
			p.kern.Scale(x, x, p.scaleA)
		}

		for j := 0; j < p.n; j += len(four.sums) {
			for i := range four.starts {
				four.starts[i] = min(j+i, p.n-1) * p.b.col
			}
			p.kern.fourDots(x, p.b.data[l:], four)

			for i, sum := range four.sums[:min(len(four.sums), p.n-j)] {
				sum = T(sum * p.scaleB)
				c := &p.c.data[(j+i)*p.c.col]
				switch {
				case l > 0:
					sum += *c
				case p.beta != 0:
					sum += T(p.beta * *c)
				}
				*c = sum
			}
		}
	}
}

// A dotRow has the dot products of one row with four columns. The assembly relies on the field order.
type dotRow[T float] struct {
	starts [4]int // offsets of the columns
	sums   [4]T
}

func plainFourDots[T float](x, b []T, four *dotRow[T]) {
	for i, start := range four.starts {
		four.sums[i] = plainDot(x, b[start:])
	}
}

// A dotTile has the dot products of eight rows of A with three columns of B. The assembly relies on the field order.
type dotTile[T float] struct {
	rows [8]int // offsets in A
	cols [3]int // offsets in B
	sums [3][8]T
}

// dotTileBytes is the size of the partial sums of one dot product, in all kernels.
const dotTileBytes = 64

// suitsDotTiles has the same result for all kernels with assembly, since dot tiles sum in their own order.
func (p *product[T]) suitsDotTiles() bool {
	isSmall := 8 <= p.m && p.m <= 64 && 3 <= p.n && p.n <= 12
	return p.kern.dotTile != nil && p.a.col == 1 && p.b.row == 1 && p.k >= 256 && isSmall
}

// computeDotTiles repeats the last row or column in a tile that reaches beyond C.
func (p *product[T]) computeDotTiles(t *dotTile[T]) {
	for i := 0; i < p.m; i += len(t.rows) {
		for r := range t.rows {
			t.rows[r] = min(i+r, p.m-1) * p.a.row
		}
		for j := 0; j < p.n; j += len(t.cols) {
			for c := range t.cols {
				t.cols[c] = min(j+c, p.n-1) * p.b.col
			}
			p.computeDotTile(t, i, j)
		}
	}
}

// computeDotTile computes the tile that begins at element (i, j) of C.
func (p *product[T]) computeDotTile(t *dotTile[T], i, j int) {
	whole := p.k - p.k%(dotTileBytes/SizeOf[T]())
	p.kern.dotTile(whole, p.a.data, p.b.data, t)

	for r := range min(len(t.rows), p.m-i) {
		row := p.c.data[(i+r)*p.c.row+j:][:min(len(t.cols), p.n-j)]
		for c := range row {
			sum := t.sums[c][r]
			for l := whole; l < p.k; l++ {
				sum += T(p.a.data[t.rows[r]+l] * p.b.data[t.cols[c]+l])
			}

			sum = T(sum * p.scaleA)
			if p.beta != 0 {
				sum += T(p.beta * row[c])
			}
			row[c] = sum
		}
	}
}

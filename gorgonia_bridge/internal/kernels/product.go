package kernels

import (
	"sync"

	"gonum.org/v1/gonum/blas"
)

// The matrix product C = A·B, blocked for the caches. A tile function of the kernel (kernel.go) multiplies a strip of
// a few rows of A by one of a few columns of B, into a register-sized block of C. Strips are read in place, or from
// a packed copy (pack.go).

// Gemm computes blas.Implementation's Sgemm or Dgemm.
func (kern *kernel[T]) Gemm(tA, tB blas.Transpose, m, n, k int, alpha T, a []T, lda int, b []T, ldb int, beta T, c []T, ldc int) {
	check(tA, tB, m, n, k, a, lda, b, ldb, c, ldc)
	p := product[T]{
		kern: kern, m: m, n: n, k: k,
		a: operand(a, lda, tA), b: operand(b, ldb, tB), c: operand(c, ldc, blas.NoTrans),
		scaleA: alpha, scaleB: 1, beta: beta,
	}
	switch {
	case m == 0 || n == 0:
	case k == 0 || alpha == 0:
		p.scaleC()
	default:
		p.orient()
		p.computeParallel()
	}
}

// check validates the arguments, and panics with gonum's messages, in gonum's order.
func check[T float](tA, tB blas.Transpose, m, n, k int, a []T, lda int, b []T, ldb int, c []T, ldc int) {
	rowsA, colsA := Stored(tA, m, k)
	rowsB, colsB := Stored(tB, k, n)
	switch {
	case m < 0:
		panic("blas: m < 0")
	case n < 0:
		panic("blas: n < 0")
	case k < 0:
		panic("blas: k < 0")
	case lda < max(1, colsA):
		panic("blas: bad leading dimension of A")
	case ldb < max(1, colsB):
		panic("blas: bad leading dimension of B")
	case ldc < max(1, n):
		panic("blas: bad leading dimension of C")
	case m == 0 || n == 0:
	case short(a, rowsA, colsA, lda):
		panic("blas: insufficient length of a")
	case short(b, rowsB, colsB, ldb):
		panic("blas: insufficient length of b")
	case short(c, m, n, ldc):
		panic("blas: insufficient length of c")
	}
}

// short reports whether x has fewer than the (rows-1)·ld+cols elements of a matrix,
// without overflowing an int.
func short[T float](x []T, rows, cols, ld int) bool {
	return rows > 0 && (len(x) < cols || (len(x)-cols)/ld < rows-1)
}

// Stored returns the shape in memory of a matrix that is rows×cols after op.
func Stored(t blas.Transpose, rows, cols int) (int, int) {
	switch t {
	case blas.NoTrans:
		return rows, cols
	case blas.Trans, blas.ConjTrans:
		return cols, rows
	}
	panic("blas: illegal transpose")
}

// A matrix has element (i, j) at data[i*row + j*col]. One of row and col is 1.
type matrix[T float] struct {
	data     []T
	row, col int
}

func operand[T float](data []T, ld int, t blas.Transpose) matrix[T] {
	if t == blas.NoTrans {
		return matrix[T]{data, ld, 1}
	}
	return matrix[T]{data, 1, ld}
}

func (x matrix[T]) transposed() matrix[T] { return matrix[T]{x.data, x.col, x.row} }

// from returns the submatrix that begins at element (i, j).
func (x matrix[T]) from(i, j int) matrix[T] {
	return matrix[T]{x.data[i*x.row+j*x.col:], x.row, x.col}
}

// A product is c = (scaleA·a)·(scaleB·b) + beta·c, with m×k times k×n elements.
type product[T float] struct {
	kern           *kernel[T]
	m, n, k        int
	a, b, c        matrix[T]
	scaleA, scaleB T
	beta           T
	dots           bool // a is one row and the columns of b are contiguous: use dot products
	dotTiles       bool // see suitsDotTiles
	packedRows     int  // so many rows of the current block of A are in workspace.packed
}

// These sizes determine the order of summation, so they are the same for all kernels.
const (
	blockK = 256
	dotK   = 168 * blockK // for computeDots
)

// These sizes change no result.
const (
	// A block of B stays in the L2 cache while all rows of A pass by. Processors with AVX-512 have a larger cache.
	smallPanel = 192 << 10
	largePanel = 384 << 10

	// Tiles prefetch a block of B that has more than cachedPanel bytes.
	cachedPanel = 64 << 10

	// widestStrip is the most columns of any tile. A block of B is rounded up to whole strips.
	widestStrip = 48

	// A is packed blockM rows at a time, a multiple of every kernel's rows.
	blockM = 48

	// A transposed A is packed up to packedM rows at a time.
	packedM = 22 * blockM

	// Copied rows of A are paddedK elements apart, so that they do not collide in the caches.
	paddedK = blockK + 16

	// A transposed C is computed in blocks of turnedN² elements.
	turnedN = 192
)

// orient transposes the product into Cᵀ = Bᵀ·Aᵀ if that is cheaper. The choice must not depend on the number of threads.
// It changes no bit of the result, except for dots, whose choice does not depend on the kernel.
func (p *product[T]) orient() {
	if p.dots = p.m == 1 && p.b.row == 1; p.dots {
		return
	}

	p.dotTiles = p.suitsDotTiles()
	if p.dotTiles {
		return
	}

	p.dots = p.n == 1 && p.a.col == 1
	kept := p.cost(p.m, p.n, p.b.col, p.c.col)
	turned := p.cost(p.n, p.m, p.a.row, p.c.row)
	if p.dots || turned < kept {
		p.turn()
	}

	isInPlace := p.scaleA == 1 && p.a.isCompact()
	if tall := p.kern.tall; tall != nil && isInPlace && p.kern.maxRows() < p.m && p.m <= tall.maxRows() {
		p.kern = tall
	}
	if p.kern.wide != nil && p.m == 1 {
		p.kern = p.kern.wide
	}
}

func (p *product[T]) turn() {
	p.m, p.n = p.n, p.m
	p.a, p.b, p.c = p.b.transposed(), p.a.transposed(), p.c.transposed()
	p.scaleA, p.scaleB = p.scaleB, p.scaleA
}

// cost estimates the time of the product, in multiplications of vectors, if C has so many rows and columns, and the columns
// of B and C are so far apart. Tiles compute whole vectors, so few rows save work while few columns do not. They need
// contiguous rows in B and C, but not in A.
func (p *product[T]) cost(rows, columns, bCol, cCol int) float64 {
	const transposingB, transposingC = 1.5, 2 // for each element

	m, n, k := float64(rows), float64(columns), float64(p.k)
	cost := max(m, float64(p.kern.latency)) * float64(CeilDiv(columns, p.kern.lanes)) * k
	if bCol != 1 {
		cost += transposingB * k * n
	}
	if cCol != 1 {
		cost += transposingC * m * n
	}
	return cost
}

// scaleC multiplies C by beta.
func (p *product[T]) scaleC() {
	if p.beta == 1 {
		return
	}
	for i := range p.m {
		row := p.c.data[i*p.c.row:][:(p.n-1)*p.c.col+1]
		for j := 0; j < len(row); j += p.c.col {
			if p.beta == 0 {
				row[j] = 0
			} else {
				row[j] *= p.beta
			}
		}
	}
}

// computeTiles is the blocked loop nest, for a C with contiguous rows.
func (p *product[T]) computeTiles(w *workspace[T]) {
	if p.beta != 0 {
		p.scaleC()
	}

	wide := p.kern.maxCols()
	deep := evenBlock(p.k, blockK, 8)
	across := evenBlock(p.n, CeilDiv(p.kern.panelBytes/SizeOf[T](), deep*wide)*wide, wide)
	if p.a.col != 1 && p.n > across && p.packsLeft(across) {
		p.computeWithPackedLeft(w, deep, across)
		return
	}

	for j := 0; j < p.n; j += across {
		for l := 0; l < p.k; l += deep {
			p.multiplyBlock(w, l, j, min(deep, p.k-l), min(across, p.n-j))
		}
	}
}

// computeWithPackedLeft is the loop nest for a transposed A, as in the gradient of a weight. To pack a few rows of that at a
// time would fetch a short piece from each of many pages, and again for each block of B.
func (p *product[T]) computeWithPackedLeft(w *workspace[T], deep, across int) {
	band := *p
	down := evenBlock(p.m, packedM, blockM)
	for i := 0; i < p.m; i += down {
		band.m = min(down, p.m-i)
		band.a, band.c = p.a.from(i, 0), p.c.from(i, 0)

		for l := 0; l < p.k; l += deep {
			band.packLeft(w, l, min(deep, p.k-l))
			for j := 0; j < p.n; j += across {
				band.multiplyBlock(w, l, j, min(deep, p.k-l), min(across, p.n-j))
			}
		}
	}
}

// multiplyBlock multiplies all rows of A by k×n elements of B, from element (l, j) on.
func (p *product[T]) multiplyBlock(w *workspace[T], l, j, k, n int) {
	b := p.right(w, l, j, k, n)
	kern := p.kern
	strips, restCols := n/kern.maxCols(), n%kern.maxCols()
	restVectors := CeilDiv(restCols, kern.lanes)

	whole, rest := &w.whole, &w.rest
	*whole = tileRow{count: strips, k: k, bRow: b.row, bStrip: b.strip, cRow: p.c.row, lastLanes: kern.lanes, add: l > 0 || p.beta != 0}
	whole.prefetch = k*n*SizeOf[T]() > cachedPanel
	*rest = *whole
	rest.count = 1
	rest.lastLanes = restCols - (restVectors-1)*kern.lanes

	for i := 0; i < p.m; {
		m, high := kern.nextRows(p.m - i)
		a := p.left(w, i, l, m, k, n, high)
		whole.aRow, whole.aCol = a.row, a.col
		rest.aRow, rest.aCol = a.row, a.col

		tiles := kern.tiles[high-1]
		for at, end := 0, i+m; i < end; at, i = at+a.strip, i+high {
			c := p.c.data[i*p.c.row+j:]
			if strips > 0 {
				tiles[len(tiles)-1](a.data[at:], b.data, c, whole)
			}
			if restCols > 0 {
				tiles[restVectors-1](a.data[at:], b.data[strips*b.strip:], c[n-restCols:], rest)
			}
		}
	}
}

// computeTurned computes a C with contiguous columns, by way of transposed blocks in the workspace.
func (p *product[T]) computeTurned(w *workspace[T]) {
	block := *p
	for j := 0; j < p.n; j += turnedN {
		block.n = min(turnedN, p.n-j)
		block.b = p.b.from(0, j)
		block.c = matrix[T]{w.c[:], CeilDiv(block.n, p.kern.lanes) * p.kern.lanes, 1}

		down := CeilDiv(p.m, CeilDiv(p.m, len(w.c)/block.c.row))
		for i := 0; i < p.m; i += down {
			block.m = min(down, p.m-i)
			block.a = p.a.from(i, 0)
			c := p.c.from(i, j)

			if p.beta != 0 {
				p.kern.Interleave(block.m, block.n, c.data, c.col, w.c[:], block.c.row, 1)
			}
			block.computeTiles(w)
			p.kern.Interleave(block.n, block.m, w.c[:], block.c.row, c.data, c.col, 1)
		}
	}
}

// evenBlock returns the block size that splits n most evenly into blocks of at most most. If there
// are several, it is a multiple of unit, as most must be.
func evenBlock(n, most, unit int) int {
	if n <= most {
		return n
	}
	return CeilDiv(n, unit*CeilDiv(n, most)) * unit
}

// A workspace is the memory that one thread computes in.
type workspace[T float] struct {
	a [max(dotK, blockM*paddedK)]T
	b [largePanel/4 + blockK*widestStrip]T
	c [turnedN * turnedN]T

	// packed grows as packLeft needs it.
	packed []T

	// These are the arguments of tiles, which would otherwise escape to the heap.
	whole, rest tileRow
	dotTile     dotTile[T]
	dotRow      dotRow[T]
}

// A FreeList is a sync.Pool of values of one type.
type FreeList[V any] struct{ sync.Pool }

// Get returns a free value, or a new one.
func (f *FreeList[V]) Get() *V {
	if v, ok := f.Pool.Get().(*V); ok {
		return v
	}
	return new(V)
}

// computeHere computes the product on this thread.
func (p *product[T]) computeHere() {
	w := p.kern.workspaces.Get()
	defer p.kern.workspaces.Put(w)

	switch {
	case p.dots:
		p.computeDots(w)
	case p.dotTiles:
		p.computeDotTiles(&w.dotTile)
	case p.c.col != 1:
		p.computeTurned(w)
	default:
		p.computeTiles(w)
	}
}

package blas

import (
	"sync"

	"gonum.org/v1/gonum/blas"
	"gonum.org/v1/gonum/blas/gonum"
)

// The float32 matrix product C = A·B, blocked for the caches. Blocks of A and B are packed: copied into
// strips, which are a few rows of A or columns of B laid out in the order in which they are read. A tile
// function of the kernel (kernel.go) then multiplies one strip of each into a register-sized block of C.

// Implementation is gonum's BLAS with a faster Sgemm, for gorgonia.Use.
type Implementation struct{ gonum.Implementation }

var _ blas.Float32 = Implementation{}

// Sgemm computes C = alpha·op(A)·op(B) + beta·C, where op transposes or not. It
// accepts and rejects the same arguments as gonum's. If beta is 0, the old C is
// ignored, and if alpha is 0, A and B are. Otherwise NaN and infinity in A and B
// always reach C, whereas gonum skips products with 0.
func (Implementation) Sgemm(tA, tB blas.Transpose, m, n, k int, alpha float32, a []float32, lda int, b []float32, ldb int, beta float32, c []float32, ldc int) {
	best.sgemm(tA, tB, m, n, k, alpha, a, lda, b, ldb, beta, c, ldc)
}

func (kern *kernel) sgemm(tA, tB blas.Transpose, m, n, k int, alpha float32, a []float32, lda int, b []float32, ldb int, beta float32, c []float32, ldc int) {
	check(tA, tB, m, n, k, a, lda, b, ldb, c, ldc)
	p := product{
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
func check(tA, tB blas.Transpose, m, n, k int, a []float32, lda int, b []float32, ldb int, c []float32, ldc int) {
	rowsA, colsA := stored(tA, m, k)
	rowsB, colsB := stored(tB, k, n)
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
func short(x []float32, rows, cols, ld int) bool {
	return rows > 0 && (len(x) < cols || (len(x)-cols)/ld < rows-1)
}

// stored returns the shape in memory of a matrix that is rows×cols after op.
func stored(t blas.Transpose, rows, cols int) (int, int) {
	switch t {
	case blas.NoTrans:
		return rows, cols
	case blas.Trans, blas.ConjTrans:
		return cols, rows
	}
	panic("blas: illegal transpose")
}

// A matrix has element (i, j) at data[i*row + j*col]. One of row and col is 1.
type matrix struct {
	data     []float32
	row, col int
}

func operand(data []float32, ld int, t blas.Transpose) matrix {
	if t == blas.NoTrans {
		return matrix{data, ld, 1}
	}
	return matrix{data, 1, ld}
}

func (x matrix) transposed() matrix { return matrix{x.data, x.col, x.row} }

// from returns the submatrix that begins at element (i, j).
func (x matrix) from(i, j int) matrix {
	return matrix{x.data[i*x.row+j*x.col:], x.row, x.col}
}

// A product is c = (scaleA·a)·(scaleB·b) + beta·c, with m×k times k×n elements.
type product struct {
	kern           *kernel
	m, n, k        int
	a, b, c        matrix
	scaleA, scaleB float32
	beta           float32
	dots           bool // a is one row and the columns of b are contiguous: use dot products
}

// A packed block of A, blockM×blockK, stays in the L2 cache; one of B, blockK×blockN, in
// L2 or L3. blockK determines the order of summation, so it is the same for all kernels.
const (
	blockK = 256
	blockN = 1024
	blockM = 168 // a multiple of every kernel's rows
)

// These limits only choose the order of the tiles, so they change no result. Both orders suit a layer whose weights
// outnumber its batch, and do not fit into the cache of one core.
const (
	// A product with few rows packs only narrowN columns of B at a time, which then stay in the cache until they are used.
	narrowN = 128

	// A product of at most shallowK terms spends its time on storing C. It fills shallowN columns of a row of tiles at
	// a time, so that the processor can prefetch them.
	shallowK = 128
	shallowN = 512
)

// orient transposes the product into Cᵀ = Bᵀ·Aᵀ if that is cheaper: tiles have a fixed width, so
// few rows save work while few columns do not. The choice must not depend on the number of threads.
// It changes no bit of the result, except for dots, whose choice does not depend on the kernel.
func (p *product) orient() {
	if p.dots = p.m == 1 && p.b.row == 1; p.dots {
		return
	}
	kept, turned := p.kern.cost(p.m, p.n), p.kern.cost(p.n, p.m)
	const transposing = 64 // the cost of transposing an element of C, in multiplications
	dots := p.n == 1 && p.a.col == 1
	if dots || (kept-turned)*p.k > transposing*p.m*p.n {
		p.m, p.n = p.n, p.m
		p.a, p.b, p.c = p.b.transposed(), p.a.transposed(), p.c.transposed()
		p.scaleA, p.scaleB = p.scaleB, p.scaleA
	}
	p.dots = dots
}

// scaleC multiplies C by beta.
func (p *product) scaleC() {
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

// compute is the blocked loop nest, on one thread.
func (p *product) compute(w *workspace) {
	if p.dots {
		p.computeDots(w)
		return
	}
	if p.beta != 0 {
		p.scaleC()
	}
	deep := evenBlock(p.k, blockK)
	for j := 0; j < p.n; j += blockN {
		n := min(blockN, p.n-j)
		for l := 0; l < p.k; l += deep {
			k := min(deep, p.k-l)
			if p.m <= blockM && k > shallowK {
				p.fewRows(w, l, j, k, n)
				continue
			}

			b := p.panel(w, l, j, k, n)
			for i := 0; i < p.m; i += blockM {
				m := min(blockM, p.m-i)
				p.kern.left.pack(w.a[:], p.a.from(i, l).transposed(), k, m, p.kern.height(m), p.scaleA)
				p.block(w, b, i, j, m, n, k, l > 0 || p.beta != 0)
			}
		}
	}
}

// fewRows multiplies a block of B by an A that is only one block high.
func (p *product) fewRows(w *workspace, l, j, k, n int) {
	p.kern.left.pack(w.a[:], p.a.from(0, l).transposed(), k, p.m, p.kern.height(p.m), p.scaleA)
	for end := j + n; j < end; j += narrowN {
		cols := min(narrowN, end-j)
		p.block(w, p.panel(w, l, j, k, cols), 0, j, p.m, cols, k, l > 0 || p.beta != 0)
	}
}

// evenBlock returns the block size that splits n most evenly into blocks of at most most. It is a
// multiple of eight, the unit of packing.
func evenBlock(n, most int) int {
	blocks := (n + most - 1) / most
	return (n + 8*blocks - 1) / (8 * blocks) * 8
}

// A panel is a block of B as tiles read it. It is packed, or, if A has few rows, read in place;
// then only the last columns, which do not fill a tile, are packed.
type panel struct {
	direct matrix // if not nil
	packed []float32
}

// Rows that are a multiple of collidingRow elements apart fall into few sets of the caches, and evict each other.
const collidingRow = 512

func (p *product) panel(w *workspace, l, j, k, n int) panel {
	b := p.b.from(l, j)
	kern := p.kern
	collides := p.m > kern.colliding && p.b.row%collidingRow == 0
	if p.b.col != 1 || p.scaleB != 1 || p.m > kern.unpacked || collides {
		kern.right.pack(w.b[:], b, k, n, kern.right.width, p.scaleB)
		return panel{packed: w.b[:]}
	}
	if whole := n - n%kern.right.width; whole < n {
		kern.right.pack(w.b[whole*k:], b.from(0, whole), k, n-whole, kern.right.width, 1)
	}
	return panel{direct: b, packed: w.b[:]}
}

// strip returns the columns from j on, with the distance between its rows.
func (b *panel) strip(j, n, k, width int) ([]float32, int) {
	if b.direct.data != nil && n-j >= width {
		return b.direct.data[j:], b.direct.row
	}
	return b.packed[j*k:], width
}

// block multiplies a packed block of A by a block of B.
func (p *product) block(w *workspace, b panel, i, j, m, n, k int, add bool) {
	high, wide := p.kern.height(m), p.kern.right.width
	across := wide
	if k <= shallowK && b.direct.data == nil {
		across = shallowN
	}

	for first := 0; first < n; first += across {
		a := w.a[:]
		for ii := 0; ii < m; ii += high {
			rows := min(high, m-ii)
			tile := p.kern.tiles[rows]
			for jj := first; jj < min(first+across, n); jj += wide {
				strip, step := b.strip(jj, n, k, wide)
				cols := min(wide, n-jj)
				if cols == wide && p.c.col == 1 { // a copy of the struct would wait for the stores of the last tile
					tile(k, a, strip, step, p.c.data[(i+ii)*p.c.row+j+jj:], p.c.row, add)
				} else {
					tile(k, a, strip, step, w.tile[:], wide, false)
					p.c.from(i+ii, j+jj).put(w.tile[:], wide, rows, cols, add)
				}
			}
			a = a[p.kern.left.width*k:]
		}
	}
}

// put stores or adds rows×cols elements of a tile whose rows are space elements apart.
func (x matrix) put(tile []float32, space, rows, cols int, add bool) {
	for i := range rows {
		from := tile[i*space:][:cols]
		to := x.data[i*x.row:][:(cols-1)*x.col+1]
		for j, v := range from {
			if add {
				v += to[j*x.col]
			}
			to[j*x.col] = v
		}
	}
}

// computeDots multiplies one row by each column.
func (p *product) computeDots(w *workspace) {
	for l := 0; l < p.k; l += len(w.a) {
		k := min(len(w.a), p.k-l)
		x := w.a[:k]
		a := p.a.data[l*p.a.col:]
		for i := range x {
			x[i] = p.scaleA * a[i*p.a.col]
		}
		for j := range p.n {
			sum := p.scaleB * p.kern.dot(x, p.b.data[j*p.b.col+l:][:k])
			c := &p.c.data[j*p.c.col]
			switch {
			case l > 0:
				sum += *c
			case p.beta != 0:
				sum += p.beta * *c
			}
			*c = sum
		}
	}
}

// A packer copies a block into strips, in the order in which tiles read them. A strip holds
// width elements of each of k lines.
//
//	            strip 0         strip 1
//	line 0   | 0  1  2  3 |  4  5  6  7 | 8 …
//	line 1   | …
//
//	packed   | line 0 of strip 0 | line 1 of strip 0 | … | line 0 of strip 1 | …
//
// For the right operand, a line is a row of B, and for the left one a column of A.
type packer struct {
	width int
	// copy packs k contiguous lines that are ld elements apart.
	copy func(k int, src []float32, ld int, dst []float32, scale float32)
	// interleave packs a transposed source: up to width columns, ld elements apart, of k
	// contiguous elements each.
	interleave func(k, cols int, src []float32, ld int, dst []float32, scale float32)
}

// pack packs k lines of n elements, scaled, in strips that begin step elements
// apart. The unused part of the last strip keeps old data, whose products are never stored.
func (p *packer) pack(dst []float32, src matrix, k, n, step int, scale float32) {
	if whole := n - n%step; src.col == 1 && step == p.width && src.row%collidingRow == 0 && whole > 0 {
		p.packBands(dst, src, k, whole, scale)
		dst = dst[whole*k:]
		src = src.from(0, whole)
		n -= whole
	}

	for j := 0; j < n; j += step {
		to, from, cols := dst[:p.width*k], src.from(0, j), min(p.width, n-j)
		dst = dst[p.width*k:]
		switch {
		case src.col != 1:
			p.interleave(k, cols, from.data, src.col, to, scale)
		case cols == p.width:
			p.copy(k, from.data, src.row, to, scale)
		default:
			for i := range k {
				line := to[i*p.width:][:cols]
				for l, v := range from.data[i*src.row:][:cols] {
					line[l] = scale * v
				}
			}
		}
	}
}

// packBands packs whole strips, a few lines of all of them at a time. Lines that collide in the caches would be evicted
// between one strip and the next.
func (p *packer) packBands(dst []float32, src matrix, k, n int, scale float32) {
	const band = 8 // the assembly prefetches so many lines ahead
	for l := 0; l < k; l += band {
		for j := 0; j < n; j += p.width {
			p.copy(min(band, k-l), src.data[l*src.row+j:], src.row, dst[j*k+l*p.width:], scale)
		}
	}
}

// A workspace is the memory that one thread computes in.
type workspace struct {
	a    [blockM * blockK]float32
	b    [blockN * blockK]float32
	tile [14 * 32]float32 // the largest tile
}

var workspaces = sync.Pool{New: func() any { return new(workspace) }}

func (p *product) computeHere() {
	w := workspaces.Get().(*workspace)
	defer workspaces.Put(w)
	p.compute(w)
}

package kernels

import (
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// fenced returns no more memory than a matrix must have.
func fenced[T float](f ringtest.Fence, rows, cols, ld int, last bool) []T {
	return ringtest.Within[T](f, (rows-1)*ld+cols, last)
}

// TestGemmStaysInside: nothing before or behind a matrix is touched.
func TestGemmStaysInside(t *testing.T) {
	kernelstest.InBothTypes(t, testGemmStaysInside[float32], testGemmStaysInside[float64])
}

func testGemmStaysInside[T float](t *testing.T) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so that the fault is in this goroutine
	a, b, c := ringtest.NewFence(t, 32), ringtest.NewFence(t, 32), ringtest.NewFence(t, 32)
	r := rand.New(rand.NewPCG(20, 21))
	all := shapes(r)
	for n := 1; n <= 18; n++ { // each tile of NEON and AVX2, with each length of its last vector
		for m := 1; m <= 6; m++ {
			all = append(all, [3]int{m, n, 3})
		}
	}
	for _, s := range all {
		if s[0]*s[1]*s[2] == 0 || s[0]*s[1]*s[2] > 1<<20 {
			continue
		}
		x := draw[T](r, s[0], s[1], s[2])
		x.alpha = []T{1, 1, 0.5}[r.IntN(3)] // only unscaled operands are read in place
		rowsA, colsA := Stored(x.tA, x.m, x.k)
		rowsB, colsB := Stored(x.tB, x.k, x.n)
		for _, last := range []bool{false, true} {
			x.a, x.b = fenced[T](a, rowsA, colsA, x.lda, last), fenced[T](b, rowsB, colsB, x.ldb, last)
			x.c = fenced[T](c, x.m, x.n, x.ldc, last)
			for _, kern := range testedKernels[T]() {
				kern.Gemm(x.tA, x.tB, x.m, x.n, x.k, x.alpha, x.a, x.lda, x.b, x.ldb, x.beta, x.c, x.ldc)
			}
		}
	}
}

// TestLoopsStayInside: nor what is beside the operands of the engine's loops.
func TestLoopsStayInside(t *testing.T) {
	kernelstest.InBothTypes(t, testLoopsStayInside[float32], testLoopsStayInside[float64])
}

func testLoopsStayInside[T float](t *testing.T) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	a, b, c := ringtest.NewFence(t, 32), ringtest.NewFence(t, 32), ringtest.NewFence(t, 32)
	for _, kern := range testedKernels[T]() {
		for _, last := range []bool{false, true} {
			for n := 1; n < 150; n++ {
				x, y, z := ringtest.Within[T](a, n, last), ringtest.Within[T](b, n, last), ringtest.Within[T](c, n, last)
				kern.Dot(x, y)
				kern.fourDots(x, y, new(dotRow[T]))
				if kern.dotTile != nil && n%16 == 0 {
					kern.dotTile(n, x, y, new(dotTile[T]))
				}
				kern.Exp(z, x, 1)
				Loops[T]{kernel: kern}.RowMaxima(z[n-1:], x, n)
				if kern.Streaming != nil {
					kern.Streaming.Copy(z, x)
				}
				for _, call := range kern.calls(z, x, y, y) {
					call()
				}
				for _, f := range kern.Functions {
					f(z, x)
				}
			}
			if kern.PoolBand != nil {
				width := BandBytes / SizeOf[T]()
				m := Image{W: 2 * width, OH: 3, OW: width}
				x, dx := ringtest.Within[T](a, 2*m.OH*m.W, last), ringtest.Within[T](b, 2*m.OH*m.W, last)
				y := ringtest.Within[T](c, m.OH*m.OW, last)
				kern.PoolBand(y, x, &m)
				kern.PoolBandDiff(dx, x, y, y, &m)
			}
			for rows := 1; rows < 30; rows++ {
				for cols := 1; cols < 30; cols++ {
					if cols <= leftWidth {
						kern.copyLeft(rows, cols, fenced[T](b, rows, cols, cols+1, last), cols+1, ringtest.Within[T](a, rows*leftWidth, last), 1)
					}
					if wide := kern.maxCols(); cols <= wide {
						kern.copyRight(rows, cols, fenced[T](b, rows, cols, cols+1, last), cols+1, ringtest.Within[T](a, rows*wide, last), 1)
					}
					ld := rows + rows%3
					kern.Interleave(rows, cols, fenced[T](b, cols, rows, ld, last), ld, ringtest.Within[T](a, rows*cols, last), cols, 1)
				}
			}
		}
	}
}

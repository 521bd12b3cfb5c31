package kernels

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"

	"gonum.org/v1/gonum/blas"
	"gonum.org/v1/gonum/blas/gonum"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

// A call is one set of arguments for Sgemm or Dgemm.
type call[T float] struct {
	tA, tB      blas.Transpose
	m, n, k     int
	alpha, beta T
	a, b, c     []T
	lda, ldb    int
	ldc         int
}

func ourGemm[T float]() Gemm[T] {
	return ofType[Gemm[T]](Gemm[float32](Loops32.Gemm), Gemm[float64](Loops64.Gemm))
}

func gonumGemm[T float]() Gemm[T] {
	var b gonum.Implementation
	return ofType[Gemm[T]](Gemm[float32](b.Sgemm), Gemm[float64](b.Dgemm))
}

// The tests share their kernels, because each kernel allocates its own workspaces.
var kernels32, kernels64 = kernels[float32](), kernels[float64]()

func testedKernels[T float]() []*kernel[T] { return ofType[[]*kernel[T]](kernels32, kernels64) }

// on returns what f makes of a copy of C.
func (x call[T]) on(f Gemm[T]) []T {
	c := slices.Clone(x.c)
	f(x.tA, x.tB, x.m, x.n, x.k, x.alpha, x.a, x.lda, x.b, x.ldb, x.beta, c, x.ldc)
	return c
}

func (x call[T]) String() string {
	return fmt.Sprintf("gemm(%c, %c, %d, %d, %d, alpha %v, lda %d, ldb %d, beta %v, ldc %d)",
		x.tA, x.tB, x.m, x.n, x.k, x.alpha, x.lda, x.ldb, x.beta, x.ldc)
}

var transposes = []blas.Transpose{blas.NoTrans, blas.Trans, blas.ConjTrans}

// A drawn call has matrices that begin anywhere, with gaps between their rows.
func draw[T float](r *rand.Rand, m, n, k int) call[T] {
	x := call[T]{
		m: m, n: n, k: k,
		tA: transposes[r.IntN(3)], tB: transposes[r.IntN(3)],
		alpha: []T{1, 1, 0.5, -2, 0}[r.IntN(5)],
		beta:  []T{0, 0, 1, 0.5, -3}[r.IntN(5)],
	}
	rowsA, colsA := Stored(x.tA, m, k)
	rowsB, colsB := Stored(x.tB, k, n)
	x.a, x.lda = drawMatrix[T](r, rowsA, colsA)
	x.b, x.ldb = drawMatrix[T](r, rowsB, colsB)
	x.c, x.ldc = drawMatrix[T](r, m, n)
	return x
}

func drawMatrix[T float](r *rand.Rand, rows, cols int) ([]T, int) {
	ld := max(1, cols)
	if r.IntN(2) == 0 {
		ld += r.IntN(20)
	}
	data := make([]T, r.IntN(5)+rows*ld)
	for i := range data {
		data[i] = T(r.NormFloat64())
	}
	return data[len(data)-rows*ld:], ld
}

// exact computes in float64, and how far T may be off: half a unit in the last place
// for each of the k+3 roundings in either computation, of the sum of the magnitudes.
func (x call[T]) exact() (want, bound []float64) {
	want, bound = make([]float64, len(x.c)), make([]float64, len(x.c))
	for i, v := range x.c {
		want[i] = float64(v)
	}
	ulp, _ := kernelstest.PrecisionOf[T]()
	a, b := operand(x.a, x.lda, x.tA), operand(x.b, x.ldb, x.tB)
	for i := range x.m {
		for j := range x.n {
			at := i*x.ldc + j
			var sum, size float64
			if x.beta != 0 {
				sum = float64(x.beta) * float64(x.c[at])
			}
			size = math.Abs(sum)
			for l := range x.k {
				if x.alpha == 0 {
					break
				}
				v := float64(x.alpha) * float64(a.data[i*a.row+l*a.col]) * float64(b.data[l*b.row+j*b.col])
				sum, size = sum+v, size+math.Abs(v)
			}
			want[at], bound[at] = sum, size*float64(x.k+3)*(ulp/2+0x1p-53)
		}
	}
	return want, bound
}

// compare fails if, by any kernel or one of others, C is not as exact as it should be,
// or what lies between its rows has changed.
func (x call[T]) compare(t *testing.T, others map[string]Gemm[T]) {
	t.Helper()
	all := make(map[string]Gemm[T])
	maps.Copy(all, others)
	for _, kern := range testedKernels[T]() {
		all[kern.name] = kern.Gemm
	}
	want, bound := x.exact()
	for name, f := range all {
		for i, got := range x.on(f) {
			w, g := want[i], float64(got)
			if same := w == g || w != w && g != g; !same && !(math.Abs(w-g) <= bound[i]) {
				t.Fatalf("%s, %v: element %d of row %d is %v, want %v within %v", name, x, i%x.ldc, i/x.ldc, g, w, bound[i])
			}
		}
	}
}

// shapes are those at which something ends or begins: tiles, blocks, threads.
func shapes(r *rand.Rand) [][3]int {
	list := [][3]int{
		{0, 5, 5}, {5, 0, 5}, {5, 5, 0}, {0, 0, 0}, {1, 1, 1}, {1, 1, 4000}, {1, 300, 70}, {300, 1, 70}, {1, 7, 3},
		{14, 32, 256}, {15, 33, 257}, {28, 64, 8}, {29, 65, 7}, {6, 16, 255}, {168, 40, 20}, {169, 40, 20}, {40, 1025, 9},
		{128, 10, 512}, {512, 10, 128}, {128, 512, 10}, {128, 512, 130}, {100, 100, 600}, {250, 300, 40}, {10, 1000, 300},
		{9, 787, 30}, {101, 10, 50}, {32, 9, 261},
	}
	most := 400
	if testing.Short() {
		most = 50
	}
	for range most {
		list = append(list, [3]int{1 + r.IntN(70), 1 + r.IntN(90), 1 + r.IntN(60)})
		list = append(list, [3]int{1 + r.IntN(16), 1 + r.IntN(40), 1 + r.IntN(12)})
	}
	return list
}

// A transposed A is packed once for several blocks of B, in one band of rows or in two.
func TestGemmWithPackedLeft(t *testing.T) {
	kernelstest.InBothTypes(t, testGemmWithPackedLeft[float32], testGemmWithPackedLeft[float64])
}

func testGemmWithPackedLeft[T float](t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // threads would cut the product into smaller ones
	r := rand.New(rand.NewPCG(3, 4))
	for _, rows := range []int{131, packedM + 45} {
		x := draw[T](r, rows, 800, 270)
		for x.tA == blas.NoTrans || x.tB != blas.NoTrans || x.alpha == 0 {
			x = draw[T](r, rows, 800, 270)
		}
		x.compare(t, map[string]Gemm[T]{"the best kernel": ourGemm[T]()})
	}
}

// TestGemm compares all kernels with float64, which gonum must satisfy as well.
func TestGemm(t *testing.T) {
	kernelstest.InBothTypes(t, testGemm[float32], testGemm[float64])
}

func testGemm[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, s := range shapes(r) {
		x := draw[T](r, s[0], s[1], s[2])
		x.compare(t, map[string]Gemm[T]{"gonum": gonumGemm[T](), "the best kernel": ourGemm[T]()})
	}
}

// Rows that collide in the caches are packed in another order.
func TestCollidingRows(t *testing.T) {
	kernelstest.InBothTypes(t, testCollidingRows[float32], testCollidingRows[float64])
}

func testCollidingRows[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(20, 21))
	for _, s := range [][3]int{{56, 160, 131}, {50, 150, 270}, {170, 530, 11}, {84, 32, 5}} {
		x := draw[T](r, s[0], s[1], s[2])
		x.tA, x.tB = blas.Trans, blas.NoTrans
		x.lda, x.ldb = collidingBytes/4, collidingBytes/2
		x.alpha = 0.5
		x.a, _ = drawMatrix[T](r, 1, (x.k-1)*x.lda+x.m)
		x.b, _ = drawMatrix[T](r, 1, (x.k-1)*x.ldb+x.n)
		x.compare(t, nil)

		x.tA, x.alpha = blas.NoTrans, 1
		x.a, _ = drawMatrix[T](r, 1, (x.m-1)*x.lda+x.k)
		x.compare(t, nil)
	}
}

// TestSameBits: neither the number of threads nor the processor's vectors change
// the result.
func TestSameBits(t *testing.T) {
	kernelstest.InBothTypes(t, testSameBits[float32], testSameBits[float64])
}

func testSameBits[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, s := range [][3]int{{16, 1100, 520}, {300, 200, 100}, {15, 2000, 100}, {2000, 10, 128}, {1, 4000, 300}, {4000, 1, 300}, {171, 101, 401}} {
		x := draw[T](r, s[0], s[1], s[2])
		x.alpha = 0.3
		want := make(map[bool][]T) // assembly, or not
		for _, kern := range testedKernels[T]() {
			for _, threads := range []int{1, 2, 3, 4, 7} {
				runtime.GOMAXPROCS(threads)
				got := x.on(kern.Gemm)
				assembly := kern.name != "generic"
				if want[assembly] == nil {
					want[assembly] = got
				}
				if i := firstDifference(got, want[assembly]); i >= 0 {
					t.Fatalf("%v, %s with %d threads: element %d is %v, but was %v", x, kern.name, threads, i, got[i], want[assembly][i])
				}
			}
		}
	}
}

// TestSameBitsOfNarrow: nor for a result of one row or column, which may be made
// of dot products.
func TestSameBitsOfNarrow(t *testing.T) {
	kernelstest.InBothTypes(t, testSameBitsOfNarrow[float32], testSameBitsOfNarrow[float64])
}

func testSameBitsOfNarrow[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(18, 19))
	for long := range 80 {
		for _, k := range []int{5, 15, 31, 40, 70, 300} {
			for _, s := range [][2]int{{1 + long, 1}, {1, 1 + long}} {
				x := draw[T](r, s[0], s[1], k)
				x.alpha = 0.3
				var want []T
				for _, kern := range testedKernels[T]() {
					if kern.name == "generic" {
						continue
					}
					got := x.on(kern.Gemm)
					if want == nil {
						want = got
					}
					if i := firstDifference(got, want); i >= 0 {
						t.Fatalf("%v, %s: element %d is %v, but was %v", x, kern.name, i, got[i], want[i])
					}
				}
			}
		}
	}
}

// TestOrient: nor does it matter which way round the product is computed.
func TestOrient(t *testing.T) {
	kernelstest.InBothTypes(t, testOrient[float32], testOrient[float64])
}

func testOrient[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(14, 15))
	for round := range 20 {
		x := draw[T](r, 100+r.IntN(300), 2+r.IntN(12), 20+r.IntN(300))
		if round%5 == 0 { // several blocks of a turned C
			x = draw[T](r, turnedN+r.IntN(50), turnedN+r.IntN(50), 9)
		}
		x.alpha = 0.3
		for _, kern := range testedKernels[T]() {
			want, got := x.oriented(kern, false), x.oriented(kern, true)
			if i := firstDifference(got, want); i >= 0 {
				t.Fatalf("%v, %s: element %d is %v if turned, but %v if not", x, kern.name, i, got[i], want[i])
			}
		}
	}
}

// oriented computes the product or its transpose, whichever is asked for.
func (x call[T]) oriented(kern *kernel[T], turned bool) []T {
	c := slices.Clone(x.c)
	p := product[T]{
		kern: kern, m: x.m, n: x.n, k: x.k,
		a: operand(x.a, x.lda, x.tA), b: operand(x.b, x.ldb, x.tB), c: operand(c, x.ldc, blas.NoTrans),
		scaleA: x.alpha, scaleB: 1, beta: x.beta,
	}
	if turned {
		p.turn()
	}
	p.computeHere()
	return c
}

// TestDotTiles checks small results of long sums, also on threads whose parts are less than a tile.
func TestDotTiles(t *testing.T) {
	kernelstest.InBothTypes(t, testDotTiles[float32], testDotTiles[float64])
}

func testDotTiles[T float](t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	r := rand.New(rand.NewPCG(22, 23))
	for _, s := range [][3]int{{32, 9, 784}, {8, 3, 256}, {64, 5, 263}, {33, 10, 300}, {17, 11, 6001}} {
		x := draw[T](r, s[0], s[1], s[2])
		x.tA, x.tB = blas.NoTrans, blas.Trans
		x.alpha = 0.3
		x.a, x.lda = drawMatrix[T](r, x.m, x.k)
		x.b, x.ldb = drawMatrix[T](r, x.n, x.k)

		runtime.GOMAXPROCS(1)
		x.compare(t, nil)
		want := x.on(ourGemm[T]())

		runtime.GOMAXPROCS(3)
		for _, kern := range testedKernels[T]()[1:] {
			kernelstest.CheckClose(t, fmt.Sprint(x, " by ", kern.name), x.on(kern.Gemm), want, 0)
		}
	}
}

// TestLongRow: one row by columns in one piece, longer than the workspace.
func TestLongRow(t *testing.T) {
	kernelstest.InBothTypes(t, testLongRow[float32], testLongRow[float64])
}

func testLongRow[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(16, 17))
	for range 10 {
		x := draw[T](r, 1, 3, 2*dotK+r.IntN(40))
		if x.tB == blas.NoTrans {
			continue
		}
		x.compare(t, nil)
	}
}

func firstDifference[T float](x, y []T) int {
	for i := range x {
		if math.Float64bits(float64(x[i])) != math.Float64bits(float64(y[i])) {
			return i
		}
	}
	return -1
}

// TestNotFinite plants a NaN or an infinity, even opposite a zero, and looks for
// it where IEEE arithmetic would take it.
func TestNotFinite(t *testing.T) {
	kernelstest.InBothTypes(t, testNotFinite[float32], testNotFinite[float64])
}

func testNotFinite[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	odd := []T{T(math.NaN()), T(math.Inf(1)), T(math.Inf(-1))}
	for range 200 {
		x := draw[T](r, 1+r.IntN(40), 1+r.IntN(50), 1+r.IntN(30))
		if x.alpha == 0 {
			x.alpha = 1
		}
		clear(x.a[:r.IntN(len(x.a))])
		x.b[r.IntN(len(x.b))] = odd[r.IntN(3)]
		x.a[r.IntN(len(x.a))] = odd[r.IntN(3)]
		x.c[r.IntN(len(x.c))] = odd[r.IntN(3)]
		x.compare(t, nil)
	}
}

// TestSubnormal checks that no kernel flushes operands or results to zero. All sums are exact.
func TestSubnormal(t *testing.T) {
	kernelstest.InBothTypes(t, testSubnormal[float32], testSubnormal[float64])
}

func testSubnormal[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(24, 25))
	_, smallest := kernelstest.PrecisionOf[T]()
	for range 30 {
		x := draw[T](r, 1+r.IntN(14), 1+r.IntN(20), 1+r.IntN(9))
		x.alpha, x.beta = 2, 0
		for i := range x.a {
			x.a[i] = T(smallest) * T(r.IntN(20))
		}
		for i := range x.b {
			x.b[i] = T(r.IntN(20))
		}
		x.compare(t, nil)
	}
}

// TestOverwrite: if beta is 0, a NaN in C does not survive; and if alpha is 0,
// one in A or B is not seen.
func TestOverwrite(t *testing.T) {
	kernelstest.InBothTypes(t, testOverwrite[float32], testOverwrite[float64])
}

func testOverwrite[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(7, 8))
	for _, s := range [][3]int{{20, 40, 30}, {1, 50, 40}, {50, 1, 40}, {200, 3, 40}, {5, 6, 0}} {
		for _, alpha := range []T{0, 1} {
			x := draw[T](r, s[0], s[1], s[2])
			x.alpha, x.beta = alpha, 0
			for i := range x.c {
				x.c[i] = T(math.NaN())
			}
			if alpha == 0 {
				x.a[0], x.b[0] = T(math.NaN()), T(math.NaN())
			}
			for _, kern := range testedKernels[T]() {
				got := x.on(kern.Gemm)
				for i := range x.m {
					if j := slices.IndexFunc(got[i*x.ldc:][:x.n], func(v T) bool { return v != v }); j >= 0 {
						t.Fatalf("%s, %v: a NaN in row %d, column %d", kern.name, x, i, j)
					}
				}
			}
		}
	}
}

// TestPanics: what gonum refuses, we refuse in the same words, and nothing else.
func TestPanics(t *testing.T) {
	kernelstest.InBothTypes(t, testPanics[float32], testPanics[float64])
}

func testPanics[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(9, 10))
	refused := 0
	for range 5000 {
		x := draw[T](r, r.IntN(4), r.IntN(4), r.IntN(4))
		x.alpha = 1
		for range 1 + r.IntN(2) {
			x.spoil(r)
		}
		want, got := x.refusal(gonumGemm[T]()), x.refusal(ourGemm[T]())
		if want != got {
			t.Fatalf("%v with %d, %d, %d elements: %v, want %v", x, len(x.a), len(x.b), len(x.c), got, want)
		}
		if want != nil {
			refused++
		}
	}
	if refused < 1000 {
		t.Errorf("only %d calls were refused", refused)
	}
}

// TestPanicsOfDistances: nor do rows that are so far apart that the product of
// their number and distance is no int pass for a few.
func TestPanicsOfDistances(t *testing.T) {
	kernelstest.InBothTypes(t, testPanicsOfDistances[float32], testPanicsOfDistances[float64])
}

func testPanicsOfDistances[T float](t *testing.T) {
	for i := range 3 {
		x := call[T]{tA: blas.NoTrans, tB: blas.NoTrans, m: 84, n: 32, k: 8, alpha: 1, lda: 8, ldb: 32, ldc: 32}
		x.a, x.b, x.c = make([]T, 84*8), make([]T, 8*32), make([]T, 84*32)
		*[]*int{&x.lda, &x.ldb, &x.ldc}[i] = math.MaxInt/2 + 1
		if got, want := x.refusal(ourGemm[T]()), []string{"blas: insufficient length of a", "blas: insufficient length of b", "blas: insufficient length of c"}[i]; got != want {
			t.Errorf("%v: %v, want %v", x, got, want)
		}
	}
}

func (x *call[T]) spoil(r *rand.Rand) {
	switch r.IntN(9) {
	case 0:
		x.tA = 'x'
	case 1:
		x.tB = 'x'
	case 2:
		x.m = -1
	case 3:
		x.n = -1
	case 4:
		x.k = -1
	case 5:
		x.lda -= r.IntN(3)
	case 6:
		x.ldb -= r.IntN(3)
	case 7:
		x.ldc -= r.IntN(3)
	case 8:
		m := []*[]T{&x.a, &x.b, &x.c}[r.IntN(3)]
		*m = (*m)[:max(0, len(*m)-1-r.IntN(3))]
	}
}

func (x call[T]) refusal(f Gemm[T]) (why any) {
	defer func() { why = recover() }()
	x.on(f)
	return nil
}

// TestConcurrent: many products at once share helpers and memory, and disturb
// each other in nothing.
func TestConcurrent(t *testing.T) {
	kernelstest.InBothTypes(t, testConcurrent[float32], testConcurrent[float64])
}

func testConcurrent[T float](t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	var all sync.WaitGroup
	for i := range uint64(8) {
		all.Go(func() {
			r := rand.New(rand.NewPCG(i, 11))
			x := draw[T](r, 120+r.IntN(20), 150+r.IntN(20), 180)
			want := x.on(ourGemm[T]())
			for range 20 {
				if j := firstDifference(x.on(ourGemm[T]()), want); j >= 0 {
					t.Errorf("%v: element %d differs from the first result", x, j)
				}
			}
		})
	}
	all.Wait()
	if helpers.isTaken.Load() {
		t.Error("the helpers are still engaged")
	}
}

// stockGoroutines gives the runtime spare goroutines. A helper ends on another processor than it was started on, and that one keeps
// up to 64 for itself. Until then the runtime would allocate for each new helper.
func stockGoroutines() {
	release := make(chan struct{})
	var all sync.WaitGroup
	for range 256 {
		all.Go(func() { <-release })
	}
	close(release)
	all.Wait()
}

// TestGarbage: a product leaves none, alone or on several threads.
func TestGarbage(t *testing.T) {
	kernelstest.InBothTypes(t, testGarbage[float32], testGarbage[float64])
}

func testGarbage[T float](t *testing.T) {
	if raceEnabled {
		t.Skip("under the race detector, pools drop what they are given")
	}
	for _, threads := range []int{1, 2} {
		// Not by testing.AllocsPerRun, which allows one thread. A collection may
		// empty the pools now and then.
		before := runtime.GOMAXPROCS(threads)
		x := draw[T](rand.New(rand.NewPCG(12, 13)), 64, 128, 136) // worth a second thread
		x.alpha = 1
		multiply := ourGemm[T]()
		run := func() {
			multiply(x.tA, x.tB, x.m, x.n, x.k, x.alpha, x.a, x.lda, x.b, x.ldb, x.beta, x.c, x.ldc)
		}
		for range 20 {
			run()
		}
		stockGoroutines()

		const runs = 500
		var from, to runtime.MemStats
		runtime.ReadMemStats(&from)
		for range runs {
			run()
		}
		runtime.ReadMemStats(&to)
		if n := to.Mallocs - from.Mallocs; n > runs/10 {
			t.Errorf("%d threads: %d products allocated %d times", threads, runs, n)
		}
		runtime.GOMAXPROCS(before)
	}
}

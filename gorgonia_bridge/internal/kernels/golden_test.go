package kernels

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"gonum.org/v1/gonum/blas"
)

// TestGolden checks that AVX2, AVX-512 and NEON yield the same bits, apart from those of NaN and the signs of zeros.
func TestGolden(t *testing.T) {
	checkGolden(t, "products", products[float32], "ff9fe116c8f36f9c")
	checkGolden(t, "products", products[float64], "88c83ebc45aa58c7")
	checkGolden(t, "elementwise loops", elementwiseResults[float32], "15eee6fa37efd29b")
	checkGolden(t, "elementwise loops", elementwiseResults[float64], "b90c16a0fb86fd4f")
}

// checkGolden compares the results of each kernel with assembly with the first bytes of a SHA-256.
func checkGolden[T float](t *testing.T, what string, compute func(*kernel[T]) []T, want string) {
	t.Helper()
	for _, kern := range testedKernels[T]()[1:] {
		var results []byte
		for _, v := range compute(kern) {
			bits := math.Float64bits(float64(v))
			switch {
			case v == 0:
				bits = 0
			case IsNaN(v):
				bits = math.MaxUint64
			}
			results = binary.LittleEndian.AppendUint64(results, bits)
		}

		if got := fmt.Sprintf("%.8x", sha256.Sum256(results)); got != want {
			t.Errorf("%s of %T by %s have the hash %s, want %s", what, T(0), kern.name, got, want)
		}
	}
}

// fractions returns numbers from -1 to 1 that are the same on all processors, unlike those of NormFloat64.
func fractions[T float](r *rand.Rand, n int) []T {
	x := make([]T, n)
	for i := range x {
		x[i] = T(r.IntN(1995)-997) / 997
	}
	return x
}

// products has every size of tile and every length of a last vector, dot products with every tail, and dot tiles.
func products[T float](kern *kernel[T]) (results []T) {
	sizes := [][3]int{{9, 5, 256}, {32, 9, 261}, {50, 100, 300}}
	for n := 1; n <= 34; n++ {
		sizes = append(sizes, [3]int{1, 5, n})
		for m := 1; m <= 10; m++ {
			sizes = append(sizes, [3]int{m, n, 7})
		}
	}

	r := rand.New(rand.NewPCG(40, 41))
	for _, size := range sizes {
		for layout := range 4 {
			x := call[T]{m: size[0], n: size[1], k: size[2], ldc: size[1], alpha: 1}
			x.tA, x.tB = []blas.Transpose{blas.NoTrans, blas.Trans}[layout/2], []blas.Transpose{blas.NoTrans, blas.Trans}[layout%2]
			_, x.lda = Stored(x.tA, x.m, x.k)
			_, x.ldb = Stored(x.tB, x.k, x.n)
			x.a, x.b, x.c = fractions[T](r, x.m*x.k), fractions[T](r, x.k*x.n), fractions[T](r, x.m*x.n)
			results = append(results, x.on(kern.Gemm)...)

			x.alpha, x.beta = 0.3, 0.7
			results = append(results, x.on(kern.Gemm)...)
		}
	}

	for n := range 70 {
		results = append(results, kern.Dot(fractions[T](r, n), fractions[T](r, n)))
	}
	return results
}

// elementwiseResults has all loops and functions, for numbers of every magnitude.
func elementwiseResults[T float](kern *kernel[T]) (results []T) {
	r := rand.New(rand.NewPCG(42, 43))
	x := fractions[T](r, 1001)
	for i, fraction := range fractions[T](r, 2100) {
		x = append(x, T(math.Ldexp(float64(fraction), i-1075)), T(i-1050), T(i-1050)/8)
	}
	for _, v := range []float64{0, math.NaN(), math.Inf(1), math.Inf(-1)} {
		x = append(x, T(v))
	}

	y, z, dst := slices.Clone(x), fractions[T](r, len(x)), make([]T, len(x))
	slices.Reverse(y)
	calls := kern.calls(dst, x, y, z)
	calls["softmax"] = func() { kern.Exp(dst[:1001], x[:1001], 1) }
	for name, f := range kern.Functions {
		calls[name] = func() { f(dst, x) }
	}

	for _, name := range slices.Sorted(maps.Keys(calls)) {
		calls[name]()
		results = append(results, dst...)
	}
	return results
}

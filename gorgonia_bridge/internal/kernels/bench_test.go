package kernels

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"gonum.org/v1/gonum/blas"
	"gonum.org/v1/gonum/blas/gonum"
)

// BenchmarkSgemm: the products of the MLP 784-512-…-10 with a batch of 128, of
// its smallest shapes, of a convolution, and a large one. Compare with
//
//	go test -run - -bench Sgemm -cpu 1 -count 10 ./gorgonia_bridge/internal/kernels
func BenchmarkSgemm(b *testing.B) {
	const n, t = blas.NoTrans, blas.Trans
	implementations := []struct {
		name string
		f    Gemm[float32]
	}{{"gonum", gonum.Implementation{}.Sgemm}}
	for _, kern := range kernels32 {
		implementations = append(implementations, struct {
			name string
			f    Gemm[float32]
		}{kern.name, kern.Gemm})
	}
	for _, s := range []struct {
		name    string
		tA, tB  blas.Transpose
		m, n, k int
	}{
		{"forward", n, n, 128, 512, 784},
		{"dW", t, n, 784, 512, 128},
		{"dX", n, t, 128, 512, 512},
		{"outForward", n, n, 128, 10, 512},
		{"outDW", t, n, 512, 10, 128},
		{"outDX", n, t, 128, 512, 10},
		{"conv", n, t, 32 * 784, 32, 9},
		{"rowNN", n, n, 1, 512, 784},
		{"rowNT", n, t, 1, 512, 784},
		{"columnNN", n, n, 784, 1, 512},
		{"outer", n, n, 128, 512, 1},
		{"tiny", n, n, 8, 8, 8},
		{"square", n, n, 1024, 1024, 1024},
	} {
		for _, f := range implementations {
			b.Run(fmt.Sprintf("shape=%s/%dx%dx%d/by=%s", s.name, s.m, s.n, s.k, f.name), func(b *testing.B) {
				rowsA, colsA := Stored(s.tA, s.m, s.k)
				rowsB, colsB := Stored(s.tB, s.k, s.n)
				x, y, c := ones(rowsA*colsA), ones(rowsB*colsB), ones(s.m*s.n)
				for b.Loop() {
					f.f(s.tA, s.tB, s.m, s.n, s.k, 1, x, colsA, y, colsB, 0, c, s.n)
				}
				flops := 2 * float64(s.m) * float64(s.n) * float64(s.k)
				b.ReportMetric(flops*float64(b.N)/b.Elapsed().Seconds()/1e9, "GFLOP/s")
			})
		}
	}
}

// BenchmarkKernels times the loops in Go ("generic") and in each assembly that this processor can run.
func BenchmarkKernels(b *testing.B) {
	benchmarkKernels[float32](b)
	benchmarkKernels[float64](b)
}

func benchmarkKernels[T float](b *testing.B) {
	r := rand.New(rand.NewPCG(1, 2))
	name := func(op string, kern *kernel[T]) string {
		return fmt.Sprintf("op=%s/type=%T/level=%s", op, T(0), kern.name)
	}

	// The three products of a dense layer.
	const rows, inputs, outputs = 100, 784, 300
	x, w, y := fractions[T](r, rows*inputs), fractions[T](r, inputs*outputs), fractions[T](r, rows*outputs)
	dx, dw, dy := slices.Clone(x), slices.Clone(w), slices.Clone(y)
	for _, kern := range testedKernels[T]() {
		b.Run(name("products", kern), func(b *testing.B) {
			for b.Loop() {
				kern.Gemm(blas.NoTrans, blas.NoTrans, rows, outputs, inputs, 1, x, inputs, w, outputs, 0, y, outputs)
				kern.Gemm(blas.Trans, blas.NoTrans, inputs, outputs, rows, 1, x, inputs, dy, outputs, 0, dw, outputs)
				kern.Gemm(blas.NoTrans, blas.Trans, rows, inputs, outputs, 1, dy, outputs, w, outputs, 0, dx, inputs)
			}
			b.ReportMetric(3*2*rows*inputs*outputs*float64(b.N)/b.Elapsed().Seconds()/1e9, "GFLOP/s")
		})
	}

	const n = 1000
	dst, operand := make([]T, n), fractions[T](r, n)
	for i, v := range operand {
		operand[i] = max(v, -v) // for roots and logarithms
	}
	for _, kern := range testedKernels[T]() {
		calls := kern.calls(dst, operand, x, w)
		calls["softmax"] = func() { kern.Exp(dst, operand, 1) }
		for op, f := range kern.Functions {
			calls[op] = func() { f(dst, operand) }
		}

		for _, op := range slices.Sorted(maps.Keys(calls)) {
			b.Run(name(op, kern), func(b *testing.B) {
				b.SetBytes(int64(n * SizeOf[T]()))
				call := calls[op]
				for b.Loop() {
					call()
				}
			})
		}
	}
}

func ones(n int) []float32 {
	x := make([]float32, n)
	for i := range x {
		x[i] = 1
	}
	return x
}

//go:build openblas && cgo

package openblas

import (
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
	"gonum.org/v1/gonum/blas"
)

// A shape is that of a product of m×k by k×n elements.
type shape struct {
	tA, tB  blas.Transpose
	m, n, k int
}

// layer returns the shapes of a product and of its two gradients.
func layer(m, k, n int) []shape {
	return []shape{{blas.NoTrans, blas.NoTrans, m, n, k}, {blas.Trans, blas.NoTrans, k, n, m}, {blas.NoTrans, blas.Trans, m, k, n}}
}

// shapesOfModels returns the products of the MLP and the convnet of bench/internal/wrapped, with the whole batch and half of it.
func shapesOfModels() (all []shape) {
	batches := []int{100, 50}
	for _, weights := range [][2]int{{784, 300}, {300, 100}, {100, 10}, {1152, 625}, {625, 10}} {
		for _, batch := range batches {
			all = append(all, layer(batch, weights[0], weights[1])...)
		}
	}

	// A refitted machine convolves image by image, and Gorgonia's own the whole batch.
	for _, c := range []struct{ filters, depth, places int }{{32, 9, 784}, {64, 288, 196}, {128, 576, 49}} {
		all = append(all, layer(c.filters, c.depth, c.places)...)
		for _, batch := range batches {
			all = append(all, layer(batch*c.places, c.filters, c.depth)...)
		}
	}
	return all
}

// BenchmarkDgemm reports the speed of package blas as a multiple of that of OpenBLAS: the median over turns in which
// both multiply the same matrices.
func BenchmarkDgemm(b *testing.B) {
	if os.Getenv("OPENBLAS_NUM_THREADS") != "1" {
		b.Fatal("the comparison is for one thread: set OPENBLAS_NUM_THREADS=1")
	}

	for _, s := range shapesOfModels() {
		b.Run(fmt.Sprintf("op=%c%c/shape=%dx%dx%d", s.tA, s.tB, s.m, s.n, s.k), func(b *testing.B) {
			defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			speed := s.timer()

			var speeds, ratios []float64
			for b.Loop() {
				ours := speed(Implementation{}.Implementation)
				speeds = append(speeds, ours)
				ratios = append(ratios, ours/speed(Implementation{}))
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(median(speeds), "GFLOP/s")
			b.ReportMetric(median(ratios), "x-OpenBLAS")
		})
	}
}

// timer returns a function that measures GFLOP/s. It repeats small products, so that reading the clock does not count.
func (s shape) timer() func(blas.Float64) float64 {
	a, b, c := noise(s.m*s.k), noise(s.k*s.n), noise(s.m*s.n)
	lda, ldb := s.k, s.n
	if s.tA == blas.Trans {
		lda = s.m
	}
	if s.tB == blas.Trans {
		ldb = s.k
	}

	operations := 2 * s.m * s.n * s.k
	repeats := 1 + 10_000_000/operations
	return func(with blas.Float64) float64 {
		began := threadNanoseconds()
		for range repeats {
			with.Dgemm(s.tA, s.tB, s.m, s.n, s.k, 1, a, lda, b, ldb, 0, c, s.n)
		}
		return float64(repeats*operations) / float64(threadNanoseconds()-began)
	}
}

// threadNanoseconds returns the CPU time of this thread, which leaves out other load on the machine.
func threadNanoseconds() int64 {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now); err != nil {
		panic(err)
	}
	return now.Nano()
}

func noise(n int) []float64 {
	x := make([]float64, n)
	for i := range x {
		x[i] = rand.NormFloat64()
	}
	return x
}

func median(x []float64) float64 {
	slices.Sort(x)
	return x[len(x)/2]
}

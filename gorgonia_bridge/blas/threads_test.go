package blas

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

func TestParallelForRunsEachTaskOnce(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	var callers sync.WaitGroup
	for range 3 {
		callers.Go(func() {
			for n := range 200 {
				counts := make([]int, n)
				parallelFor(n, 4*worthwhile, func(i int) {
					var nested atomic.Int32
					parallelFor(3, 4*worthwhile, func(int) { nested.Add(1) })
					counts[i] += int(nested.Load())
				})
				if slices.ContainsFunc(counts, func(count int) bool { return count != 3 }) {
					t.Errorf("%d tasks have the counts %v, want 3 each", n, counts)
				}
			}
		})
	}
	callers.Wait()
}

// synctest.Test returns when all goroutines that it has started have ended. Its clock stands still meanwhile.
func TestHelpersEnd(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	synctest.Test(t, func(*testing.T) { parallelFor(100, 4*worthwhile, func(int) {}) })
}

func TestPassesAreTheSameForAnyNumberOfThreads(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	defer gorgonia.Use(gorgonia.WhichBLAS())
	gorgonia.Use(Implementation{})

	ones := []int{1, 1}
	build := func(r *trial) *gorgonia.Node {
		x := must(gorgonia.Conv2d(r.input(37, 2, 20, 22), r.input(9, 2, 3, 3), tensor.Shape{3, 3}, ones, ones, ones))
		x = must(gorgonia.Dropout(must(gorgonia.Sqrt(must(gorgonia.Rectify(x)))), 0.3))
		x = must(gorgonia.MaxPool2D(x, tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
		return dense(r, must(gorgonia.Reshape(x, tensor.Shape{37, 990})), 101)
	}

	var want []float64
	for _, threads := range []int{1, 2, 3, 7} {
		runtime.GOMAXPROCS(threads)
		r, err := buildTrial(tensor.Float32, build)
		if err != nil {
			t.Fatal(err)
		}
		r.vm = gorgonia.NewTapeMachine(r.graph, gorgonia.BindDualValues(r.inputs...), gorgonia.WithEngine(Engine{}))
		refitWith(t, r.vm, new(counter).next)

		got := r.pass(t)
		if want == nil {
			want = got
		}
		if !slices.Equal(got, want) {
			t.Errorf("%d threads give other results than one", threads)
		}
	}
}

func TestLongElementwiseOps(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(3))
	likeGorgonia(t, "70001 elements", func(r *trial) *gorgonia.Node {
		x := r.input(70001)
		first := must(gorgonia.Slice(x, gorgonia.S(0)))
		y := must(gorgonia.Sub(first, must(gorgonia.Tanh(must(gorgonia.HadamardProd(x, first))))))
		r.watch(must(gorgonia.Rectify(y)))
		return first
	})
}

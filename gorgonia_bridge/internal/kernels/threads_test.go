package kernels

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestParallelForRunsEachTaskOnce(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	var callers sync.WaitGroup
	for range 3 {
		callers.Go(func() {
			for n := range 200 {
				counts := make([]int, n)
				ParallelFor(n, 4*worthwhile, func(i int) {
					var nested atomic.Int32
					ParallelFor(3, 4*worthwhile, func(int) { nested.Add(1) })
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
	synctest.Test(t, func(*testing.T) { ParallelFor(100, 4*worthwhile, func(int) {}) })
}

package solver

import (
	"runtime/debug"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// No kernel touches what is before or behind its slices.
func TestKernelsStayInside(t *testing.T) {
	testKernelsStayInside(t, &kernels32, &native32)
	testKernelsStayInside(t, &kernels64, &native64)
}

func testKernelsStayInside[T float](t *testing.T, k *kernels[T], nativeInUse *nativeKernels[T]) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	var pages [5]ringtest.Fence
	for i := range pages {
		pages[i] = ringtest.NewFence(t, 1)
	}
	c := coef[T]{scale: 1, clip: 1, rate: 0.1, keep: 1, eps: 1}
	native := nativeCoef[T]{clip: 1, eps: 1, fix2: 1, regular: 1}
	for n := 1; n < 100; n++ {
		for _, last := range []bool{false, true} {
			var x [5][]T
			for i := range x {
				x[i] = ringtest.Within[T](pages[i], n, last)
			}
			k.sgd(x[0], x[1], c)
			k.momentum(x[0], x[1], x[2], c)
			k.nesterov(x[0], x[1], x[2], c)
			k.rmsprop(x[0], x[1], x[3], c)
			k.adam(x[0], x[1], x[2], x[3], c)
			k.lamb(x[4], x[0], x[1], x[2], x[3], c)
			k.usable(x[0])
			k.squares(x[0])
			k.largest(x[0])
			nativeInUse.sgd(x[0], x[1], &native)
			nativeInUse.momentum(x[0], x[1], x[2], &native)
			nativeInUse.rmsprop(x[0], x[1], x[3], &native)
			nativeInUse.adam(x[0], x[1], x[2], x[3], &native)
		}
	}
}

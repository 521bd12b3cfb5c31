package blas

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
)

func TestRowMaxima(t *testing.T) { inBothTypes(t, testRowMaxima[float32], testRowMaxima[float64]) }

func testRowMaxima[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(52, 53))
	for width := 1; width < 70; width++ {
		// Each row has one special number, in another place.
		x, want := fractions[T](r, width*width), make([]T, width)
		for i := range want {
			x[i*width+i] = T(specialNumbers[r.IntN(len(specialNumbers))])
			want[i] = slices.Max(x[i*width:][:width])
		}

		for _, kern := range kernels[T]() {
			got := make([]T, width)
			loops[T]{kernel: kern}.rowMaxima(got, x, width)
			checkClose(t, fmt.Sprint(kern.name, " with rows of ", width), got, want, 0)
		}
	}
}

// The shapes have more lines than a group, and rows that are longer than the vector of ones.
func TestReductionsOnEachAxis(t *testing.T) {
	type reduce = func(x *gorgonia.Node, axes ...int) (*gorgonia.Node, error)
	for name, f := range map[string]reduce{"Sum": gorgonia.Sum, "SoftMax": gorgonia.SoftMax, "LogSoftMax": gorgonia.LogSoftMax} {
		for _, shape := range [][]int{{3, 70, 67}, {2, 5, 1100}, {150, 4, 3}} {
			for axis := range shape {
				likeGorgonia(t, fmt.Sprint(name, shape, axis), func(r *trial) *gorgonia.Node {
					r.tolerance = 50
					return r.weighted(r.watch(must(f(r.input(shape...), axis))))
				})
			}
		}
	}
}

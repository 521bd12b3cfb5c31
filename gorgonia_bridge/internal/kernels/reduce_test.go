package kernels

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

func TestRowMaxima(t *testing.T) {
	kernelstest.InBothTypes(t, testRowMaxima[float32], testRowMaxima[float64])
}

func testRowMaxima[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(52, 53))
	for width := 1; width < 70; width++ {
		// Each row has one special number, in another place.
		x, want := fractions[T](r, width*width), make([]T, width)
		for i := range want {
			x[i*width+i] = T(kernelstest.SpecialNumbers[r.IntN(len(kernelstest.SpecialNumbers))])
			want[i] = slices.Max(x[i*width:][:width])
		}

		for _, kern := range kernels[T]() {
			got := make([]T, width)
			Loops[T]{kernel: kern}.RowMaxima(got, x, width)
			kernelstest.CheckClose(t, fmt.Sprint(kern.name, " with rows of ", width), got, want, 0)
		}
	}
}

package kernels

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

// Rounding promises the same bits for any width of the vectors. TestSameBits checks that for products.
func TestFunctionsHaveTheSameBitsInAllAssembly(t *testing.T) {
	kernelstest.InBothTypes(t, testFunctionsHaveTheSameBits[float32], testFunctionsHaveTheSameBits[float64])
}

func testFunctionsHaveTheSameBits[T float](t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	x := []T{0, 1, -1, T(math.Inf(1)), T(math.Inf(-1)), T(math.NaN())}
	for range 5001 {
		x = append(x, T(random.NormFloat64()*math.Exp(8*random.NormFloat64())))
	}

	want := map[string][]T{}
	for _, kern := range kernels[T]() {
		for name, f := range kern.Functions {
			got := make([]T, len(x))
			f(got, x)
			if want[name] == nil {
				want[name] = got
			}

			for i, y := range want[name] {
				if math.Float64bits(float64(got[i])) != math.Float64bits(float64(y)) && !(IsNaN(got[i]) && IsNaN(y)) {
					t.Fatalf("%s(%v) is %v with %s, but was %v", name, x[i], got[i], kern.name, y)
				}
			}
		}
	}
}

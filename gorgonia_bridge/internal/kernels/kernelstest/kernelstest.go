// Package kernelstest has what the tests of the kernels share with those of the ops that use them.
package kernelstest

import (
	"math"
	"math/rand/v2"
	"testing"
	"unsafe"
)

type float interface{ float32 | float64 }

// InBothTypes runs a test for float32 and for float64.
func InBothTypes(t *testing.T, for32, for64 func(*testing.T)) {
	t.Run("float32", for32)
	t.Run("float64", for64)
}

// PrecisionOf returns the distance from 1 to the next number, and the smallest positive number.
func PrecisionOf[T float]() (ulp, smallest float64) {
	if unsafe.Sizeof(T(0)) == 4 {
		return 0x1p-23, math.SmallestNonzeroFloat32
	}
	return 0x1p-52, math.SmallestNonzeroFloat64
}

// CheckClose allows some units in the last place. NaN and the infinities must match.
func CheckClose[T float](t *testing.T, what string, got, want []T, units float64) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%s: %d elements, want %d", what, len(got), len(want))
	}

	ulp, smallest := PrecisionOf[T]()
	for i := range want {
		g, w := float64(got[i]), float64(want[i])
		if g == w || (math.IsNaN(g) && math.IsNaN(w)) {
			continue
		}
		if math.IsInf(w, 0) || !(math.Abs(g-w) <= units*max(ulp*math.Abs(w), smallest)) {
			t.Errorf("%s: element %d of %d is %v, want %v", what, i, len(want), g, w)
			return
		}
	}
}

// SpecialNumbers are those at which a loop is most likely to be wrong.
var SpecialNumbers = []float64{0, math.Copysign(0, -1), 1, -1, math.NaN(), math.Inf(1), math.Inf(-1)}

// Awkward returns numbers of which every third is special. For most n they do not begin at the boundary of a vector.
func Awkward[T float](r *rand.Rand, n int) []T {
	x := make([]T, n%4+n)[n%4:]
	for i := range x {
		x[i] = T(3 * r.NormFloat64())
		if r.IntN(3) == 0 {
			x[i] = T(SpecialNumbers[r.IntN(len(SpecialNumbers))])
		}
	}
	return x
}

package adapter

import (
	"math"
	"testing"

	"github.com/ringrun/ringrun/elastic/loop/array"
)

func TestFingerprintCoversEachElement(t *testing.T) {
	a := array.New(4, 1000)
	before := fingerprintOf(a)
	for i := range a.Len() {
		a.Set(i, 1)
		if fingerprintOf(a) == before {
			t.Errorf("a change of element %d is not seen", i)
		}
		a.Set(i, 0)
	}
}

// Long arrays are checked by their sum, which may overflow though all elements are finite.
func TestIsFinite(t *testing.T) {
	const n = 150_001
	a, r := array.New(4, n), new(reducer)
	for i := range n {
		a.Set(i, math.MaxFloat32)
	}
	if !r.isFinite(a) {
		t.Error("the largest numbers count as not finite")
	}
	a.Zero()
	for at := 0; at < n; at += 1000 {
		for _, x := range []float64{math.NaN(), math.Inf(-1)} {
			if a.Set(at, x); r.isFinite(a) {
				t.Fatalf("%v at %d is not found", x, at)
			}
		}
		a.Set(at, 1)
	}
}

package adapter

import (
	"math"
	"testing"

	"github.com/ringrun/ringrun/elastic/loop/array"
)

// largest returns the place of the element that is farthest from zero.
func largest(a array.Array) int {
	at := 0
	for i := range a.Len() {
		if math.Abs(a.At(i)) > math.Abs(a.At(at)) {
			at = i
		}
	}
	return at
}

// After the first steps few elements are looked at; limits and factors change them, wherever
// the largest is.
func TestSample(t *testing.T) {
	for name, change := range map[string]func(x float64) float64{
		"limits": func(x float64) float64 { return max(-0.3, min(0.3, x)) },
		"scales": func(x float64) float64 { return x / 2 },
		"zeroes": func(float64) float64 { return 0 },
	} {
		for _, size := range []int{4, 8} {
			for place := range 50 {
				r := &reducer{largest: largest}
				r.stats.Steps = thoroughSteps
				a := array.New(size, 50)
				for i := range a.Len() {
					a.Set(i, math.Sin(float64(i+1))/4)
				}
				a.Set(place, 0.4)
				before := r.sample(a, place)
				for i := range a.Len() {
					a.Set(i, change(a.At(i)))
				}
				if r.sample(a, place) == before {
					t.Errorf("%s numbers of %d bytes, the largest at %d: the change is not seen", name, size, place)
				}
			}
		}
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

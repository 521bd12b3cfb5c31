package kernels

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

// calls returns a call of each loop that all kernels compute exactly.
func (l *elementLoops[T]) calls(dst, x, y, z []T) map[string]func() {
	return map[string]func(){
		"add":             func() { l.Add(dst, x, y) },
		"sub":             func() { l.Sub(dst, x, y) },
		"mul":             func() { l.Mul(dst, x, y) },
		"div":             func() { l.Div(dst, x, y) },
		"mulAdd":          func() { l.MulAdd(dst, x, y, z) },
		"divOrInf":        func() { l.DivOrInf(dst, x, y) },
		"larger":          func() { l.Larger(dst, x, y) },
		"equal":           func() { l.Equal(dst, x, y) },
		"shift":           func() { l.Shift(dst, x, z[0]) },
		"subFrom":         func() { l.SubFrom(dst, x, z[0]) },
		"divBy":           func() { l.DivBy(dst, x, z[0]) },
		"scale":           func() { l.Scale(dst, x, z[0]) },
		"divideWhere":     func() { l.DivideWhere(dst, x, y, z[0]) },
		"below":           func() { l.Below(dst, x, z[0]) },
		"above":           func() { l.Above(dst, x, z[0]) },
		"atMost":          func() { l.AtMost(dst, x, z[0]) },
		"atLeast":         func() { l.AtLeast(dst, x, z[0]) },
		"clip":            func() { l.Clip(dst, x, z[0]) },
		"sign":            func() { l.Sign(dst, x) },
		"rectifyEach":     func() { l.RectifyEach(dst, x, z) },
		"rectifyOne":      func() { l.RectifyOne(dst, x, z[0]) },
		"rectifyDiffEach": func() { l.RectifyDiffEach(dst, x, y, z) },
		"rectifyDiffOne":  func() { l.RectifyDiffOne(dst, x, y, z[0]) },
	}
}

// TestElementLoops compares each kernel with the loops in Go.
func TestElementLoops(t *testing.T) {
	kernelstest.InBothTypes(t, testElementLoops[float32], testElementLoops[float64])
}

func testElementLoops[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(30, 31))
	for n := 1; n < 140; n++ {
		x, y, z := kernelstest.Awkward[T](r, n), kernelstest.Awkward[T](r, n), kernelstest.Awkward[T](r, n)
		_, smallest := kernelstest.PrecisionOf[T]()
		for _, operand := range [][]T{x, y, z} {
			operand[r.IntN(n)] = T(smallest) * T(r.IntN(200)-100)
		}

		got, want := kernelstest.Awkward[T](r, n), make([]T, n)
		inGo := plainKernel[T]().calls(want, x, y, z)

		for _, kern := range kernels[T]() {
			for name, call := range kern.calls(got, x, y, z) {
				call()
				inGo[name]()
				kernelstest.CheckClose(t, kern.name+" "+name, got, want, 0)
			}
		}
	}
}

func TestExp32(t *testing.T) {
	var xs []float32
	for x := float32(-100); x < 1; x += 0.00731 {
		xs = append(xs, x)
		want := math.Exp(float64(x))
		if got := float64(exp32(x)); math.Abs(got-want) > max(2.4e-7*want, 1.2e-38) {
			t.Fatalf("exp(%v) = %v, want %v", x, got, want)
		}
	}
	xs = append(xs, float32(math.Inf(-1)), float32(math.NaN()))
	for _, less := range []float32{0, 0.3} {
		got := make([]float32, len(xs))
		Loops32.Exp(got, xs, less)
		for i, x := range xs {
			if want := exp32(x - less); math.Float32bits(got[i]) != math.Float32bits(want) && want == want {
				t.Fatalf("%s: exp(%v - %v) = %v, in Go %v", Loops32.name, x, less, got[i], want)
			}
		}
	}
	if !math.IsNaN(float64(exp32(float32(math.NaN())))) {
		t.Error("exp(NaN) is a number")
	}
}

package compiler

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
)

// TestPow compares with package math, for every kind of exponent and of base.
func TestPow(t *testing.T) { kernelstest.InBothTypes(t, testPow[float32], testPow[float64]) }

func testPow[T float](t *testing.T) {
	r := rand.New(rand.NewPCG(50, 51))
	x, y := kernelstest.Awkward[T](r, 1001), kernelstest.Awkward[T](r, 1001)
	check := func(what string, build builder, operands func(i int) (base, exponent T)) {
		want := make([]T, len(x))
		for i := range want {
			base, exponent := operands(i)
			want[i] = T(math.Pow(float64(base), float64(exponent)))

			// A root differs from the power for -0 and -Inf. Gorgonia takes the root too, in float32.
			if math.Abs(float64(exponent)) == 0.5 && strings.HasPrefix(what, "x^") && what != "x^y" && loops32.Functions != nil {
				want[i] = T(math.Pow(math.Sqrt(float64(base)), 2*float64(exponent)))
			}
		}
		kernelstest.CheckClose(t, what, evaluate(t, true, build, x, len(x)), want, 100)
	}

	check("x^y", func(x *gorgonia.Node) (*gorgonia.Node, error) {
		return gorgonia.Pow(x, inputNode(x.Graph(), "y", y, len(y)))
	},
		func(i int) (T, T) { return x[i], y[i] })

	for _, v := range append([]float64{-7, -2, -1.5, -0.5, 0.25, 0.5, 2, 3, 4, 13}, kernelstest.SpecialNumbers...) {
		number := gorgonia.NewConstant(T(v))
		check(fmt.Sprint("x^", v), func(x *gorgonia.Node) (*gorgonia.Node, error) { return gorgonia.Pow(x, gorgonia.NewConstant(T(v))) },
			func(i int) (T, T) { return x[i], T(v) })
		check(fmt.Sprint(v, "^x"), func(x *gorgonia.Node) (*gorgonia.Node, error) { return gorgonia.Pow(number, x) },
			func(i int) (T, T) { return T(v), x[i] })
	}
}

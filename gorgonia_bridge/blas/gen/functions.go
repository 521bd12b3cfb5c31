package main

import (
	"fmt"
	"math"
	"slices"
)

// Gorgonia's unary functions. Each replaces Y0 by its result, which is within a few units in the last place.

// functions emits the loops, and returns a map from Gorgonia's names to them.
func (s *source) functions() string {
	var entries []string
	entry := func(name string, body func()) {
		entries = append(entries, fmt.Sprintf("%q: %s", name, s.elementwise(name+"Each", "x []T", body)))
	}

	entry("abs", s.abs)
	entry("neg", s.neg)
	entry("inv", s.invert)
	entry("square", func() { s.op("VMULP? Y0, Y0, Y0") })
	entry("cube", func() {
		s.op("VMULP? Y0, Y0, Y1")
		s.op("VMULP? Y1, Y0, Y0")
	})
	entry("sqrt", func() { s.op("VSQRTP? Y0, Y0") })
	entry("invSqrt", func() {
		s.op("VSQRTP? Y0, Y0")
		s.invert()
	})

	entry("exp", s.exp)
	entry("tanh", s.tanh)
	entry("sigmoid", s.sigmoid)
	entry("ln", s.log)
	entry("log1p", s.log1p)
	entry("softplus", s.softplus)
	return s.literal("map[string]function", entries)
}

func (s *source) signBit() uint64 { return 1 << (8*s.size - 1) }
func (s *source) abs()            { s.op("VANDPS %s, Y0, Y0", s.bits(s.signBit()-1)) }
func (s *source) neg()            { s.op("VXORPS %s, Y0, Y0", s.bits(s.signBit())) }

func (s *source) invert() {
	s.op("VMOVUPS %s, Y1", s.number(1))
	s.op("VDIVP? Y0, Y1, Y0")
}

// exp computes 2ⁿ·eʳ. It applies 2ⁿ in two halves, so that the result overflows and underflows as it should.
// It overwrites Y1 and Y2.
func (s *source) exp() {
	s.limit("VMINP?", s.pick(128, 1024))
	s.limit("VMAXP?", s.pick(-128, -1024))
	s.reduceExp(s.polynomial)
	s.op("VADDP? %s, Y0, Y0", s.number(1))

	s.op("VMULP? %s, Y1, Y2", s.number(0.5))
	s.op("VROUNDP? $0, Y2, Y2")
	s.op("VSUBP? Y2, Y1, Y1")
	for _, half := range []string{"Y1", "Y2"} {
		s.powerOfTwo(half)
		s.op("VMULP? %s, Y0, Y0", half)
	}
}

// softMaxExp computes exp(Y0 - Y15). For float32 it has the bits of exp32 in package blas.
func (s *source) softMaxExp() {
	s.op("VSUBP? Y15, Y0, Y0")
	if s.precision == double {
		s.exp()
		return
	}

	s.op("VMOVAPS Y0, Y3")
	s.reduceExp(s.unfusedPolynomial)
	s.op("VADDP? %s, Y0, Y0", s.number(1))
	s.powerOfTwo("Y1")
	s.op("VMULP? Y1, Y0, Y0")
	s.keepWhere("Y3", notLess, -87.33654)
}

// reduceExp splits Y0 into n·ln(2) + r, with a whole n and |r| ≤ ln(2)/2. It leaves eʳ - 1 in Y0, and n in Y1.
func (s *source) reduceExp(polynomial func(x string, coefficients []float64)) {
	const ln2High = 0.693359375 // few bits, so that times n it is exact
	s.op("VMULP? %s, Y0, Y1", s.number(1/math.Ln2))
	s.op("VROUNDP? $0, Y1, Y1")
	for _, part := range []float64{ln2High, math.Ln2 - ln2High} {
		s.op("VMULP? %s, Y1, Y2", s.number(part))
		s.op("VSUBP? Y2, Y0, Y0")
	}

	var taylor []float64
	factorial := 1.0
	for i := 1.0; i <= s.pick(7, 13); i++ {
		factorial *= i
		taylor = append(taylor, 1/factorial)
	}
	polynomial("Y0", taylor)
	s.op("VMULP? Y2, Y0, Y0")
}

// polynomial evaluates one at x into Y2. The coefficients begin with the constant term. It overwrites Y10 and Y11.
//
// The even and the odd terms are summed separately, since the loops are limited by the latency of their instructions.
func (s *source) polynomial(x string, coefficients []float64) {
	s.op("VMULP? %s, %[1]s, Y10", x)
	for i, c := range slices.Backward(coefficients) {
		sum := []string{"Y2", "Y11"}[i%2]
		if i >= len(coefficients)-2 {
			s.op("VMOVUPS %s, %s", s.number(c), sum)
		} else {
			s.op("VFMADD213P? %s, Y10, %s", s.number(c), sum)
		}
	}
	s.op("VFMADD231P? %s, Y11, Y2", x)
}

// unfusedPolynomial is polynomial with the roundings of exp32 in package blas. Go has no fused multiply-add for float32.
func (s *source) unfusedPolynomial(x string, coefficients []float64) {
	last := len(coefficients) - 1
	s.op("VMOVUPS %s, Y2", s.number(coefficients[last]))
	for _, c := range slices.Backward(coefficients[:last]) {
		s.op("VMULPS %s, Y2, Y2", x)
		s.op("VADDPS %s, Y2, Y2", s.number(c))
	}
}

// shifter returns the power of two whose last place is 1. A small whole number that is added to it appears in its low bits.
func (s *source) shifter() float64 { return math.Ldexp(1, s.fraction) }

// powerOfTwo replaces a whole number n by 2ⁿ, which must be normal.
func (s *source) powerOfTwo(n string) {
	s.op("VADDP? %s, %s, %[2]s", s.number(s.shifter()+float64(s.bias)), n)
	s.op("VPSLL# $%d, %s, %[2]s", s.fraction, n)
}

// tanh computes m/(m + 2) with m = exp(2|x|) - 1 = 2ⁿ·(eʳ - 1) + (2ⁿ - 1), which is also accurate near 0.
func (s *source) tanh() {
	s.op("VANDPS %s, Y0, Y3", s.bits(s.signBit()))
	s.abs()
	s.limit("VMINP?", 20) // the result rounds to 1 from here on
	s.op("VADDP? Y0, Y0, Y0")

	s.reduceExp(s.polynomial)
	s.powerOfTwo("Y1")
	s.op("VSUBP? %s, Y1, Y2", s.number(1))
	s.op("VFMADD213P? Y2, Y1, Y0")

	s.op("VADDP? %s, Y0, Y1", s.number(2))
	s.op("VDIVP? Y1, Y0, Y0")
	s.op("VORPS Y3, Y0, Y0")
}

// sigmoid is exactly 0 or 1 beyond the same bounds as Gorgonia's.
func (s *source) sigmoid() {
	lo, hi := s.pick(-88, -709), s.pick(15, 19)
	s.op("VMOVAPS Y0, Y3")
	s.limit("VMINP?", hi)
	s.limit("VMAXP?", lo)
	s.neg()

	// Within the bounds 2ⁿ is normal. The denominator is 2ⁿ·(eʳ - 1) + (2ⁿ + 1).
	s.reduceExp(s.polynomial)
	s.powerOfTwo("Y1")
	s.op("VADDP? %s, Y1, Y2", s.number(1))
	s.op("VFMADD213P? Y2, Y1, Y0")
	s.invert()

	s.keepWhere("Y3", notLess, lo)
	s.setWhere("Y3", greater, hi, s.number(1))
}

// log splits x into 2ⁿ·m with √½ ≤ m < √2, and computes n·ln(2) + 2·atanh((m - 1)/(m + 1)). It overwrites Y1 to Y4.
func (s *source) log() {
	// Subnormal numbers are scaled up first. Y3 is what that adds to n.
	s.op("VMOVAPS Y0, Y4")
	s.op("VCMPP? $%d, %s, Y0, Y3", less, s.bits(1<<s.fraction))
	s.op("VMULP? %s, Y0, Y1", s.number(s.shifter()))
	s.op("VBLENDVP? Y3, Y1, Y0, Y0")
	s.op("VANDPS %s, Y3, Y3", s.number(float64(s.fraction)))

	// The integer addition carries into the exponent if the significand is √2 or more. Y1 becomes n, and Y0 m.
	least := s.bitsOf(math.Sqrt2 / 2)
	s.op("VPADD# %s, Y0, Y0", s.bits(s.bitsOf(1)-least))
	s.op("VPSRL# $%d, Y0, Y1", s.fraction)
	s.op("VORPS %s, Y1, Y1", s.number(s.shifter()))
	s.op("VSUBP? %s, Y1, Y1", s.number(s.shifter()+float64(s.bias)))
	s.op("VSUBP? Y3, Y1, Y1")
	s.op("VANDPS %s, Y0, Y0", s.bits(1<<s.fraction-1))
	s.op("VPADD# %s, Y0, Y0", s.bits(least))

	var taylor []float64
	for power := 1.0; power <= s.pick(9, 21); power += 2 {
		taylor = append(taylor, 2/power)
	}
	s.op("VADDP? %s, Y0, Y2", s.number(1))
	s.op("VSUBP? %s, Y0, Y0", s.number(1))
	s.op("VDIVP? Y2, Y0, Y0")
	s.op("VMULP? Y0, Y0, Y3")
	s.polynomial("Y3", taylor)
	s.op("VMULP? Y2, Y0, Y0")
	s.op("VFMADD231P? %s, Y1, Y0", s.number(math.Ln2))

	nan := s.bits(s.signBit() - 1)
	s.setWhere("Y4", less, 0, nan)
	s.setWhere("Y4", equal, 0, s.number(math.Inf(-1)))
	s.setWhere("Y4", notLess, math.Inf(1), "Y4")
}

// log1p computes log(u) + (x - (u - 1))/u with u = 1 + x. The second term makes up for the rounding of u. It is left
// out where it is NaN, since u is 0 or not finite there. log1p overwrites Y1 to Y5.
func (s *source) log1p() {
	s.op("VADDP? %s, Y0, Y1", s.number(1))
	s.op("VSUBP? %s, Y1, Y2", s.number(1))
	s.op("VSUBP? Y2, Y0, Y0")
	s.op("VDIVP? Y1, Y0, Y0")
	s.keepWhere("Y0", ordered, 0)
	s.op("VMOVAPS Y0, Y5")

	s.op("VMOVAPS Y1, Y0")
	s.log()
	s.op("VADDP? Y5, Y0, Y0")
}

// softplus is exactly 0 or x beyond the same bounds as Gorgonia's.
func (s *source) softplus() {
	s.op("VMOVAPS Y0, Y6")
	s.exp()
	s.log1p()
	s.keepWhere("Y6", notLess, s.pick(-103, -708))
	s.setWhere("Y6", greater, s.pick(14, 16), "Y6")
}

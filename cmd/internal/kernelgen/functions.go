package main

import (
	"fmt"
	"math"
	"slices"
)

// Gorgonia's unary functions. Each result is within a few units in the last place.

// functions emits the loops, and returns a map from Gorgonia's names to them.
func functions(t target) string {
	s := t.file()
	var entries []string
	entry := func(name string, result *value) {
		entries = append(entries, fmt.Sprintf("%q: %s", name, elementwise(t, name+"Each", "x []T", result)))
	}

	x := element("x")
	entry("abs", s.abs(x))
	entry("neg", s.neg(x))
	entry("inv", s.inverse(x))
	entry("square", mul(x, x))
	entry("cube", mul(x, mul(x, x)))
	entry("sqrt", sqrt(x))
	entry("invSqrt", s.inverse(sqrt(x)))

	entry("exp", s.exp(x))
	entry("tanh", s.tanh(x))
	entry("sigmoid", s.sigmoid(x))
	entry("ln", s.log(x))
	entry("log1p", s.log1p(x))
	entry("softplus", s.softplus(x))
	return s.literal("map[string]function", entries)
}

func (p precision) inverse(x *value) *value { return div(p.number(1), x) }

func (p precision) within(x *value, least, most float64) *value {
	return limitBelow(limitAbove(x, p.number(most)), p.number(least))
}

// exp computes 2ⁿ·eʳ. It applies 2ⁿ in two halves, so that the result overflows and underflows as it should.
func (p precision) exp(x *value) *value {
	bound := p.pick(128, 1024)
	n, rest := p.reduceExp(p.within(x, -bound, bound), p.polynomial)
	half := round(mul(n, p.number(0.5)))

	y := add(rest, p.number(1))
	y = mul(y, p.powerOfTwo(sub(n, half)))
	return mul(y, p.powerOfTwo(half))
}

// softMaxExp is exp for x ≤ 0. For float32 it has the bits of exp32 in package kernels.
func (p precision) softMaxExp(x *value) *value {
	if p == double {
		return p.exp(x)
	}

	n, rest := p.reduceExp(x, p.unfusedPolynomial)
	y := mul(add(rest, p.number(1)), p.powerOfTwo(n))
	return zeroWhere(less(x, p.number(-87.33654)), y)
}

// reduceExp splits x into n·ln(2) + r, with a whole n and |r| ≤ ln(2)/2. It returns n and eʳ - 1.
func (p precision) reduceExp(x *value, polynomial func(x *value, coefficients []float64) *value) (n, rest *value) {
	const ln2High = 0.693359375 // few bits, so that times n it is exact
	n = round(mul(x, p.number(1/math.Ln2)))
	r := sub(x, mul(n, p.number(ln2High)))
	r = sub(r, mul(n, p.number(math.Ln2-ln2High)))

	var taylor []float64
	factorial := 1.0
	for i := 1.0; i <= p.pick(7, 13); i++ {
		factorial *= i
		taylor = append(taylor, 1/factorial)
	}
	return n, mul(r, polynomial(r, taylor))
}

// polynomial evaluates one at x. The coefficients begin with the constant term.
//
// The even and the odd terms are summed separately, since the loops are limited by the latency of their instructions.
func (p precision) polynomial(x *value, coefficients []float64) *value {
	var sums [2]*value
	for i, c := range slices.Backward(coefficients) {
		if sums[i%2] == nil {
			sums[i%2] = p.number(c)
		} else {
			sums[i%2] = fusedMulAdd(sums[i%2], mul(x, x), p.number(c))
		}
	}
	return fusedMulAdd(sums[1], x, sums[0])
}

// unfusedPolynomial is polynomial with the roundings of exp32 in package kernels. Go has no fused multiply-add for float32.
func (p precision) unfusedPolynomial(x *value, coefficients []float64) *value {
	last := len(coefficients) - 1
	sum := p.number(coefficients[last])
	for _, c := range slices.Backward(coefficients[:last]) {
		sum = add(mul(x, sum), p.number(c))
	}
	return sum
}

// shifter returns the power of two whose last place is 1. A small whole number that is added to it appears in its low bits.
func (p precision) shifter() float64 { return math.Ldexp(1, p.fraction) }

// powerOfTwo returns 2ⁿ for a whole number n. The result must be normal.
func (p precision) powerOfTwo(n *value) *value {
	return shiftLeft(add(n, p.number(p.shifter()+float64(p.bias))), p.fraction)
}

// expPlus computes eˣ + c as 2ⁿ·(eʳ - 1) + (2ⁿ + c), for an x for which 2ⁿ is normal.
func (p precision) expPlus(x *value, c float64) *value {
	n, rest := p.reduceExp(x, p.polynomial)
	power := p.powerOfTwo(n)
	return fusedMulAdd(rest, power, add(power, p.number(c)))
}

// tanh computes m/(m + 2) with m = exp(2|x|) - 1, which is also accurate near 0.
func (p precision) tanh(x *value) *value {
	magnitude := limitAbove(p.abs(x), p.number(20)) // the result rounds to 1 from here on
	m := p.expPlus(add(magnitude, magnitude), -1)
	return p.withSignOf(x, div(m, add(m, p.number(2))))
}

// sigmoid is exactly 0 or 1 beyond the same bounds as Gorgonia's.
func (p precision) sigmoid(x *value) *value {
	lo, hi := p.pick(-88, -709), p.pick(15, 19)
	y := p.inverse(p.expPlus(p.neg(p.within(x, lo, hi)), 1))
	y = zeroWhere(less(x, p.number(lo)), y)
	return choose(greater(x, p.number(hi)), p.number(1), y)
}

// log splits x into 2ⁿ·m with √½ ≤ m < √2, and computes n·ln(2) + 2·atanh((m - 1)/(m + 1)).
func (p precision) log(x *value) *value {
	isSubnormal := less(x, p.bits(1<<p.fraction))
	normal := choose(isSubnormal, mul(x, p.number(p.shifter())), x)

	// The integer addition carries into the exponent if the significand is √2 or more.
	least := p.bitsOf(math.Sqrt2 / 2)
	carried := addBits(normal, p.bits(p.bitsOf(1)-least))
	m := addBits(and(carried, p.bits(1<<p.fraction-1)), p.bits(least))

	n := or(shiftRight(carried, p.fraction), p.number(p.shifter()))
	n = sub(n, p.number(p.shifter()+float64(p.bias)))
	n = sub(n, onlyWhere(isSubnormal, p.number(float64(p.fraction))))

	var taylor []float64
	for power := 1.0; power <= p.pick(9, 21); power += 2 {
		taylor = append(taylor, 2/power)
	}
	ratio := div(sub(m, p.number(1)), add(m, p.number(1)))
	y := fusedMulAdd(n, p.number(math.Ln2), mul(ratio, p.polynomial(mul(ratio, ratio), taylor)))

	nan := p.bits(p.signBit() - 1)
	y = choose(less(x, p.number(0)), nan, y)
	y = choose(equal(x, p.number(0)), p.number(math.Inf(-1)), y)
	return choose(less(x, p.number(math.Inf(1))), y, x)
}

// log1p computes log(u) + (x - (u - 1))/u with u = 1 + x. The second term makes up for the rounding of u. It is left
// out where it is NaN, since u is 0 or not finite there.
func (p precision) log1p(x *value) *value {
	u := add(x, p.number(1))
	correction := div(sub(x, sub(u, p.number(1))), u)
	return add(onlyWhere(equal(correction, correction), correction), p.log(u))
}

// softplus is exactly 0 or x beyond the same bounds as Gorgonia's.
func (p precision) softplus(x *value) *value {
	y := zeroWhere(less(x, p.number(p.pick(-103, -708))), p.log1p(p.exp(x)))
	return choose(greater(x, p.number(p.pick(14, 16))), x, y)
}

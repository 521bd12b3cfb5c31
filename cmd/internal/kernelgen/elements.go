package main

import (
	"math"
	"strings"
)

// elementLoops emits the formulas of the type of the same name in package kernels, and returns its value with the other fields.
func elementLoops(t target, others []string) string {
	s := t.file()
	var fields []string
	field := func(name, operands string, result *value) {
		fields = append(fields, strings.ToUpper(name[:1])+name[1:]+": "+elementwise(t, name, operands, result))
	}

	x, y, z := element("x"), element("y"), element("z")
	zero, one := s.number(0), s.number(1)
	field("add", "x []T, y []T", add(x, y))
	field("sub", "x []T, y []T", sub(x, y))
	field("mul", "x []T, y []T", mul(x, y))
	field("div", "x []T, y []T", div(x, y))
	field("mulAdd", "x []T, y []T, z []T", add(mul(x, y), z))
	field("divOrInf", "x []T, y []T", choose(equal(y, zero), s.number(math.Inf(1)), div(x, y)))
	field("larger", "x []T, y []T", choose(equal(y, y), limitBelow(x, y), y))
	field("equal", "x []T, y []T", onlyWhere(equal(x, y), one))

	by := scalar(0)
	field("shift", "x []T, by T", add(x, by))
	field("subFrom", "x []T, from T", sub(by, x))
	field("divBy", "x []T, by T", div(x, by))
	field("scale", "x []T, by T", mul(x, by))
	field("divideWhere", "x []T, gate []T, by T", zeroWhere(equal(element("gate"), zero), div(x, by)))

	bound := scalar(0)
	field("below", "x []T, bound T", onlyWhere(less(x, bound), one))
	field("above", "x []T, bound T", onlyWhere(greater(x, bound), one))
	field("atMost", "x []T, bound T", onlyWhere(atMost(x, bound), one))
	field("atLeast", "x []T, bound T", onlyWhere(atLeast(x, bound), one))
	lowest := mul(bound, s.number(-1))
	field("clip", "x []T, bound T", choose(less(x, lowest), lowest, choose(greater(x, bound), bound, x)))
	field("sign", "x []T", choose(less(x, zero), s.number(-1), choose(greater(x, zero), one, x)))

	rectify := func(bias *value) *value { return limitBelow(add(x, bias), zero) }
	rectifyDiff := func(bias *value) *value { return onlyWhere(atLeast(add(x, bias), zero), element("dy")) }
	field("rectifyEach", "x []T, bias []T", rectify(element("bias")))
	field("rectifyOne", "x []T, bias T", rectify(scalar(0)))
	field("rectifyDiffEach", "x []T, dy []T, bias []T", rectifyDiff(element("bias")))
	field("rectifyDiffOne", "x []T, dy []T, bias T", rectifyDiff(scalar(0)))
	field("exp", "x []T, less T", s.softMaxExp(sub(x, scalar(0))))

	fields = append(fields, "Functions: "+functions(t), "FinishAdam: "+finishAdam(t))
	return s.literal("elementLoops", append(fields, others...))
}

// finishAdam has the operations of Gorgonia's AdamSolver, in their order.
func finishAdam(t target) string {
	s := t.file()
	mean := add(mul(element("m"), scalar(0)), element("x"))
	square := add(mul(element("v"), scalar(1)), element("y"))

	divisor := add(sqrt(mul(square, scalar(3))), scalar(4))
	quotient := div(mul(mul(mean, scalar(2)), scalar(5)), divisor)
	change := choose(equal(divisor, s.number(0)), s.number(math.Inf(1)), quotient)

	name := s.begin("finishAdam"+t.loopSuffix(), "m []T", "v []T", "x []T", "y []T", "numbers *[6]T")
	t.loop(loop{stores: []*value{store("m", mean), store("v", square), store("x", change)}, length: "x_len", scalars: "numbers", hasTail: true})
	return name
}

// otherElementLoops emits the fields that are no formulas.
func otherElementLoops(t target) []string {
	return []string{
		"wideRowMaxima: " + t.rowMaxima(), "Streaming: " + t.streaming(), "PoolBand: " + t.poolBand(), "PoolBandDiff: " + t.poolBandDiff(),
	}
}

// elementwise emits a function that sets as many elements of dst as its operand x has. The last operand may be a scalar.
func elementwise(t target, name, operands string, result *value) string {
	parameters := strings.Split("dst []T, "+operands, ", ")
	l := loop{stores: []*value{store("dst", result)}, length: "x_len", hasTail: true}
	if last, isScalar := strings.CutSuffix(parameters[len(parameters)-1], " T"); isScalar {
		l.scalars = last
	}

	name = t.file().begin(name+t.loopSuffix(), parameters...)
	t.loop(l)
	return name
}

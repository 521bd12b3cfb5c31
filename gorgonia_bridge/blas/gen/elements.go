package main

import (
	"fmt"
	"math"
	"strings"
)

// The predicates of VCMPPS and VCMPPD. Only unordered and those that begin with "not" are true for NaN.
const (
	equal     = 0x00
	unordered = 0x03
	notEqual  = 0x04
	ordered   = 0x07
	less      = 0x11
	atMost    = 0x12
	notLess   = 0x15
	atLeast   = 0x1d
	greater   = 0x1e
)

// elementLoops emits the fields of the type of the same name in package blas, and returns its value.
func (s *source) elementLoops() string {
	var fields []string
	field := func(name, operands string, body func()) {
		fields = append(fields, name+": "+s.elementwise(name, operands, body))
	}

	for _, name := range []string{"add", "sub", "mul", "div"} {
		field(name, "x []T, y []T", func() { s.op("V%sP? Y1, Y0, Y0", strings.ToUpper(name)) })
	}
	field("mulAdd", "x []T, y []T, z []T", func() {
		s.op("VMULP? Y1, Y0, Y0")
		s.op("VADDP? Y2, Y0, Y0")
	})
	field("divOrInf", "x []T, y []T", func() {
		s.op("VDIVP? Y1, Y0, Y0")
		s.setWhere("Y1", equal, 0, s.number(math.Inf(1)))
	})
	field("scale", "x []T, by T", func() { s.op("VMULP? Y15, Y0, Y0") })
	field("divideWhere", "x []T, gate []T, by T", func() {
		s.op("VDIVP? Y15, Y0, Y0")
		s.keepWhere("Y1", notEqual, 0)
	})

	field("below", "x []T, bound T", func() { s.compare(less) })
	field("above", "x []T, bound T", func() { s.compare(greater) })
	field("atMost", "x []T, bound T", func() { s.compare(atMost) })
	field("atLeast", "x []T, bound T", func() { s.compare(atLeast) })

	field("rectifyEach", "x []T, bias []T", func() { s.rectify("Y1") })
	field("rectifyOne", "x []T, bias T", func() { s.rectify("Y15") })
	field("rectifyDiffEach", "x []T, dy []T, bias []T", func() { s.rectifyDiff("Y2") })
	field("rectifyDiffOne", "x []T, dy []T, bias T", func() { s.rectifyDiff("Y15") })
	field("exp", "x []T, less T", s.softMaxExp)

	fields = append(fields, "functions: "+s.functions(), "poolBand: "+s.poolBand(), "poolBandDiff: "+s.poolBandDiff())
	return s.literal("elementLoops", fields)
}

// elementwise emits a function that sets as many elements of dst as its operand x has. The code of body finds a vector
// of each slice in Y0, Y1 and so on, and a scalar operand in Y15. It leaves the result in Y0, and preserves Y14 and Y15.
func (s *source) elementwise(name, operands string, body func()) string {
	parameters := strings.Split("dst []T, "+operands, ", ")
	name = s.begin(name, parameters...)

	var inputs []string
	for i, p := range parameters[1:] {
		operand, kind, _ := strings.Cut(p, " ")
		if kind == "T" {
			s.op("VBROADCASTS? %s, Y15", s.arg(operand))
			continue
		}
		inputs = append(inputs, fmt.Sprint("R", 8+i))
		s.load(operand+"_base", inputs[i])
	}

	// DX counts bytes up to CX, where the whole vectors end.
	s.load("dst_base", "DI")
	s.loadBytes(s.arg("x_len"), "BX")
	s.op("XORQ DX, DX")
	s.op("MOVQ BX, CX")
	s.op("ANDQ $-32, CX")
	s.op("JZ tail")
	s.op("PCALIGN $32")

	s.label("loop")
	for i, input := range inputs {
		s.op("VMOVUPS (%s)(DX*1), Y%d", input, i)
	}
	body()
	s.op("VMOVUPS Y0, (DI)(DX*1)")
	s.op("ADDQ $32, DX")
	s.op("CMPQ DX, CX")
	s.op("JB loop")

	s.label("tail")
	s.op("SUBQ CX, BX")
	s.op("JZ done")
	s.maskOf("BX", "AX")
	s.op("VMOVUPS (AX), Y14")
	for i, input := range inputs {
		s.op("VMASKMOVPS (%s)(DX*1), Y14, Y%d", input, i)
	}
	body()
	s.op("VMASKMOVPS Y0, Y14, (DI)(DX*1)")

	s.label("done")
	s.end()
	return name
}

// compare sets Y0 to 1 where it has a relation to the scalar operand, and else to 0.
func (s *source) compare(predicate int) {
	s.op("VCMPP? $%d, Y15, Y0, Y0", predicate)
	s.op("VANDPS %s, Y0, Y0", s.number(1))
}

// rectify sets Y0 to max(Y0 + bias, 0).
func (s *source) rectify(bias string) {
	s.op("VADDP? %s, Y0, Y0", bias)
	s.limit("VMAXP?", 0)
}

// rectifyDiff sets Y0 to Y1 where Y0 + bias is at least 0, and else to 0.
func (s *source) rectifyDiff(bias string) {
	s.op("VADDP? %s, Y0, Y0", bias)
	s.op("VCMPP? $%d, %s, Y0, Y0", atLeast, s.number(0))
	s.op("VANDPS Y1, Y0, Y0")
}

// limit applies a minimum or maximum to Y0, in the order of operands that preserves NaN. It overwrites Y13.
func (s *source) limit(instruction string, bound float64) {
	s.op("VMOVUPS %s, Y13", s.number(bound))
	s.op("%s Y0, Y13, Y0", instruction)
}

// keepWhere zeroes Y0 except where the register x has a relation to a bound. It overwrites Y13.
func (s *source) keepWhere(x string, predicate int, bound float64) {
	s.op("VCMPP? $%d, %s, %s, Y13", predicate, s.number(bound), x)
	s.op("VANDPS Y13, Y0, Y0")
}

// setWhere sets Y0 to a value where the register x has a relation to a bound. It overwrites Y13.
func (s *source) setWhere(x string, predicate int, bound float64, value string) {
	s.op("VCMPP? $%d, %s, %s, Y13", predicate, s.number(bound), x)
	s.op("VBLENDVP? Y13, %s, Y0, Y0", value)
}

package main

// The loops of package simd for the codecs half, bf16 and int8. They have the bits of the Go functions that their
// comments name. R0 counts elements, R1 points into the result, and R2 into the operand.

// codecLanes is the number of elements in an iteration: four vectors of float32, in V0 to V3.
const codecLanes = 16

// quietBit makes a NaN of float32 a quiet one.
const quietBit = 1 << 22

func (s neon) codecs() {
	s.toHalf()
	s.fromHalf()
	s.toBFloat16()
	s.fromBFloat16()
	s.maxAbs()
	s.quantise()
	s.dequantise()
}

// toHalf emits halves.
func (s neon) toHalf() {
	s.begin("toHalf", "dst *uint16", "src *T", "n int")
	s.convert(2, 4, func() {
		for v := range 2 {
			s.op("VFCVTN V%d.S4, V%d.H4", 2*v, v)
			s.op("VFCVTN2 V%d.S4, V%d.H8", 2*v+1, v)
		}
	})
}

// fromHalf emits floats.
func (s neon) fromHalf() {
	s.begin("fromHalf", "dst *T", "src *uint16", "n int")
	s.convert(4, 2, func() { s.widen("VFCVTL", 2, "H4", "H8", "S4") })
}

// toBFloat16 emits bfloat16s, which explains the rounding.
func (s neon) toBFloat16() {
	const rounded, isNumber, one, almostHalf, quiet = 4, 5, 6, 7, 8
	s.begin("toBFloat16", "dst *uint16", "src *T", "n int")
	s.loadConstant(s.bits(1), one)
	s.loadConstant(s.bits(0x7fff), almostHalf)
	s.loadConstant(s.bits(quietBit), quiet)

	s.convert(2, 4, func() {
		for v := range 4 {
			s.op("VUSHR $16, V%d.S4, V%d.S4", v, rounded)
			s.computeBits("VAND", rounded, rounded, one)
			s.compute("VADD", rounded, rounded, almostHalf)
			s.compute("VADD", rounded, rounded, v)

			s.compute("VFCMEQ", isNumber, v, v)
			s.computeBits("VORR", v, v, quiet)
			s.computeBits("VBIT", v, rounded, isNumber)
		}
		s.narrow("VUZP2", 4, "H8")
	})
}

// fromBFloat16 emits floatsOfBFloat16.
func (s neon) fromBFloat16() {
	const isNumber, added, quiet = 4, 5, 6
	s.begin("fromBFloat16", "dst *T", "src *uint16", "n int")
	s.loadConstant(s.bits(quietBit), quiet)

	s.convert(4, 2, func() {
		s.widen("VUXTL", 2, "H4", "H8", "S4")
		for v := range 4 {
			s.op("VSHL $16, V%d.S4, V%[1]d.S4", v)
			s.compute("VFCMEQ", isNumber, v, v)
			s.computeBits("VBIC", added, quiet, isNumber)
			s.computeBits("VORR", v, v, added)
		}
	})
}

// maxAbs emits maxima.
func (s neon) maxAbs() {
	const most, noSign = 4, 8
	s.begin("maxAbs", "dst *T", "src *T", "blocks int", "n int")
	s.loadConstant(s.bits(s.signBit()-1), noSign)

	s.eachBlock(func() {
		s.zero(most, 4)
		s.eachIteration(0, 4, func() {
			for v := range 4 {
				s.computeBits("VAND", v, v, noSign)
				s.compute("VUMAX", most+v, most+v, v)
			}
		})

		for v := 1; v < 4; v++ {
			s.compute("VUMAX", most, most, most+v)
		}
		s.compute("VUMAXP", most, most, most)
		s.compute("VUMAXP", most, most, most)
		s.op("FMOVS.P F%d, 4(R1)", most)
	})
}

// quantise emits round, which explains the addition.
func (s neon) quantise() {
	const factor, large = 4, 5
	s.begin("quantise", "dst *int8", "src *T", "by *T", "blocks int", "n int")
	s.load("by", "R4")
	s.loadConstant(s.number(3<<22), large)

	s.eachBlock(func() {
		s.op("VLD1R.P 4(R4), [V%d.S4]", factor)
		s.eachIteration(1, 4, func() {
			for v := range 4 {
				s.compute("VFMUL", v, v, factor)
				s.compute("VFADD", v, v, large)
			}
			s.narrow("VUZP1", 4, "H8")
			s.narrow("VUZP1", 2, "B16")
		})
	})
}

// dequantise emits the function of the same name.
func (s neon) dequantise() {
	const scale = 4
	s.begin("dequantise", "dst *T", "src *int8", "scales *T", "blocks int", "n int")
	s.load("scales", "R4")

	s.eachBlock(func() {
		s.op("VLD1R.P 4(R4), [V%d.S4]", scale)
		s.eachIteration(4, 1, func() {
			s.widen("VSXTL", 1, "B8", "B16", "H8")
			s.widen("VSXTL", 2, "H4", "H8", "S4")
			for v := range 4 {
				s.op("VSCVTF V%d.S4, V%[1]d.S4", v)
				s.compute("VFMUL", v, v, scale)
			}
		})
	})
}

// widen converts the first vectors into twice as many. The arrangements are those of half an operand, of a whole one,
// and of a result.
func (s neon) widen(mnemonic string, vectors int, half, whole, result string) {
	for v := vectors - 1; v >= 0; v-- {
		s.op("%s2 V%d.%s, V%d.%s", mnemonic, v, whole, 2*v+1, result)
		s.op("%s V%d.%s, V%d.%s", mnemonic, v, half, 2*v, result)
	}
}

// narrow packs the first vectors into half as many. VUZP1 keeps the lower half of each element, and VUZP2 the upper one.
func (s neon) narrow(mnemonic string, vectors int, result string) {
	for v := range vectors / 2 {
		s.op("%s V%[2]d.%[5]s, V%[3]d.%[5]s, V%[4]d.%[5]s", mnemonic, 2*v+1, 2*v, v, result)
	}
}

// convert emits the rest of a function for n elements.
func (s neon) convert(resultSize, operandSize int, body func()) {
	s.load("dst", "R1")
	s.load("src", "R2")
	s.eachIteration(resultSize, operandSize, body)
	s.op("RET")
}

// eachBlock emits the rest of a function for blocks of n elements.
func (s neon) eachBlock(body func()) {
	s.load("dst", "R1")
	s.load("src", "R2")
	s.load("blocks", "R3")
	s.countDown("block", "R3", 1, body)
	s.op("RET")
}

// eachIteration emits a loop over n elements, a positive multiple of codecLanes. The sizes are those of an element in
// bytes, which is also the number of vectors. The code of body finds the operand from V0 on, and leaves the result there.
func (s neon) eachIteration(resultSize, operandSize int, body func()) {
	s.load("n", "R0")
	s.countDown("loop", "R0", codecLanes, func() {
		s.loadVectors("R2", 0, operandSize)
		s.op("ADD $%d, R2", codecLanes*operandSize)
		body()
		if resultSize > 0 {
			s.storeVectors("R1", 0, resultSize)
			s.op("ADD $%d, R1", codecLanes*resultSize)
		}
	})
}

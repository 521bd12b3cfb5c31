package main

// Max pooling with a window of 2×2. A function goes down a band of the image that is one vector wide, so each pair
// of neighbouring lanes belongs to one window.

// Predicates of VCMPPS and VCMPPD.
const (
	isEqual     = 0x00
	isUnordered = 0x03 // one operand is NaN
)

// poolBand emits the maxima. A window with a NaN yields NaN.
func (s x86) poolBand() string {
	name := s.begin("poolBand", "y []T", "x []T", "m *Image")
	s.eachPooledRow(func() {
		s.op("VCMPP? $%d, Y1, Y0, Y2", isUnordered)
		s.op("VMAXP? Y1, Y0, Y0")
		s.swapPairs("Y0", "Y1")
		s.op("VMAXP? Y1, Y0, Y0")

		// The mask of a comparison is itself a NaN.
		s.swapPairs("Y2", "Y3")
		s.op("VORPS Y2, Y0, Y0")
		s.op("VORPS Y3, Y0, Y0")

		// The even lanes move to the lower half.
		if s.precision == single {
			s.op("VPERMILPS $0x08, Y0, Y0")
		}
		s.op("VPERMPD $0x08, Y0, Y0")
		s.op("VMOVUPS X0, (DI)")
	})
	return name
}

// poolBandDiff emits the gradient: dy for the first pixel of a window that equals y, and 0 for the others.
func (s x86) poolBandDiff() string {
	name := s.begin("poolBandDiff", "dx []T", "x []T", "y []T", "dy []T", "m *Image")
	s.load("dx_base", "DX")
	s.load("dy_base", "BX")
	s.eachPooledRow(func() {
		s.loadTwice("(DI)", "Y2")
		s.loadTwice("(BX)", "Y3")

		for _, r := range []struct{ pixels, to string }{{"Y0", "(DX)"}, {"Y1", "(DX)(R8*1)"}} {
			s.op("VCMPP? $%d, Y2, %s, Y4", isEqual, r.pixels)

			// A match in the left lane of a pair cancels one in the right lane.
			if s.precision == single {
				s.op("VPSLLQ $32, Y4, Y5")
			} else {
				s.op("VPSLLDQ $8, Y4, Y5")
			}
			s.op("VANDNPS Y4, Y5, Y5")
			s.op("VANDPS Y3, Y5, Y5")
			s.op("VMOVUPS Y5, %s", r.to)

			// A match in the upper row uses up the gradient.
			if r.pixels == "Y0" {
				s.swapPairs("Y4", "Y5")
				s.op("VORPS Y4, Y5, Y5")
				s.op("VANDNPS Y3, Y5, Y3")
			}
		}
		s.op("LEAQ (DX)(R8*2), DX")
		s.op("ADDQ R9, BX")
	})
	return name
}

// eachPooledRow emits the rest of a function. The code of body finds two rows of x in Y0 and Y1, and the row of y
// at DI. R8 and R9 are the lengths of the rows of x and y.
func (s x86) eachPooledRow(body func()) {
	s.load("x_base", "SI")
	s.load("y_base", "DI")
	s.load("m", "AX")
	s.op("MOVQ Image_OH(AX), CX")
	s.loadBytes("Image_W(AX)", "R8")
	s.loadBytes("Image_OW(AX)", "R9")

	s.label("loop")
	s.op("VMOVUPS (SI), Y0")
	s.op("VMOVUPS (SI)(R8*1), Y1")
	body()
	s.op("LEAQ (SI)(R8*2), SI")
	s.op("ADDQ R9, DI")
	s.repeat("loop", "CX")
	s.end()
}

func (s x86) swapPairs(from, to string) {
	s.op("VPERMILPS $%#x, %s, %s", int(s.pick(0xb1, 0x4e)), from, to)
}

// loadTwice loads half a vector, and gives each element two neighbouring lanes.
func (s x86) loadTwice(from, to string) {
	s.op("VBROADCASTF128 %s, %s", from, to)
	s.op("VPERMILPD $0x0c, %s, %[1]s", to)
	if s.precision == single {
		s.op("VUNPCKLPS %s, %[1]s, %[1]s", to)
	}
}

package main

// Max pooling with a window of 2×2. A function goes down a band of the image whose result is one vector wide. The four
// pixels of a window are in the same lane of V0 to V3.

// poolBand emits the maxima. A window with a NaN yields NaN.
func (s neon) poolBand() string {
	name := s.begin("poolBand", "y []T", "x []T", "m *Image")
	s.eachPooledRow(func() {
		s.compute("VFMAX", 0, 0, 1)
		s.compute("VFMAX", 2, 2, 3)
		s.compute("VFMAX", 0, 0, 2)
		s.op("FMOVQ F0, (R2)")
	})
	return name
}

// poolBandDiff emits the gradient: dy for the first pixel of a window that equals y, and 0 for the others.
func (s neon) poolBandDiff() string {
	const y, dy, isMatch = 4, 5, 6
	name := s.begin("poolBandDiff", "dx []T", "x []T", "y []T", "dy []T", "m *Image")
	s.load("dx_base", "R5")
	s.load("dy_base", "R6")
	s.eachPooledRow(func() {
		s.op("FMOVQ (R2), F%d", y)
		s.op("FMOVQ (R6), F%d", dy)
		s.op("ADD R4, R6")

		// A match uses up the gradient.
		for pixel := range 4 {
			s.compute("VFCMEQ", isMatch, pixel, y)
			s.computeBits("VAND", pixel, dy, isMatch)
			s.computeBits("VBIC", dy, dy, isMatch)
		}
		s.op("VST2.P [V0.#, V1.#], (R5)(R3)")
		s.op("VST2.P [V2.#, V3.#], (R5)(R3)")
	})
	return name
}

// eachPooledRow emits the rest of a function. The code of body finds the row of y at R2. R3 and R4 are the lengths of
// the rows of x and y.
func (s neon) eachPooledRow(body func()) {
	s.load("x_base", "R1")
	s.load("y_base", "R2")
	s.load("m", "R0")
	s.loadBytes("Image_W(R0)", "R3")
	s.loadBytes("Image_OW(R0)", "R4")
	s.op("MOVD Image_OH(R0), R0")

	s.countDown("loop", "R0", 1, func() {
		s.op("VLD2.P (R1)(R3), [V0.#, V1.#]") // even lanes to the first register, odd ones to the second
		s.op("VLD2.P (R1)(R3), [V2.#, V3.#]")
		body()
		s.op("ADD R4, R2")
	})
	s.op("RET")
}

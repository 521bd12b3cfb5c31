package main

// Loops that reduce an array to 8 lanes. Its length is a positive multiple of 8.

// laneSquares emits the function of the same name in package solver.
func (s neon) laneSquares() string {
	name := s.begin("laneSquares", "x []T", "ret [8]float64")
	s.reduce(4, func() {
		if s.precision == single {
			s.op("VFCVTL2 V5.S4, V7.D2")
			s.op("VFCVTL V5.S2, V6.D2")
			s.op("VFCVTL2 V4.S4, V5.D2")
			s.op("VFCVTL V4.S2, V4.D2")
		}
		for v := range 4 {
			s.op("VFMUL V%d.D2, V%[1]d.D2, V%[1]d.D2", 4+v)
			s.op("VFADD V%d.D2, V%d.D2, V%[2]d.D2", 4+v, v)
		}
	})
	return name
}

// peaks emits the largest magnitude of each lane. It compares bits as integers, among which NaN is the largest.
func (s neon) peaks() string {
	const noSign, isLarger = 8, 9
	name := s.begin("peaks", "x []T", "ret [8]T")
	s.loadConstant(s.bits(s.signBit()-1), noSign)

	vectors := 8 / s.lanes()
	s.reduce(vectors, func() {
		for v := range vectors {
			s.computeBits("VAND", 4+v, 4+v, noSign)
			if s.precision == single {
				s.compute("VUMAX", v, v, 4+v)
			} else {
				s.compute("VCMHI", isLarger, 4+v, v)
				s.computeBits("VBIT", v, 4+v, isLarger)
			}
		}
	})
	return name
}

// reduce emits the rest of a function whose result is in the first vector registers. The code of update adds 8 elements
// to them, which it finds from V4 on.
func (s neon) reduce(vectors int, update func()) {
	s.load("x_len", "R0")
	s.load("x_base", "R1")
	s.zero(0, vectors)

	s.countDown("loop", "R0", 8, func() {
		s.loadVectors("R1", 4, 8/s.lanes())
		update()
		s.op("ADD $%d, R1", 8*s.size)
	})

	s.pointTo("ret", "R1")
	s.storeVectors("R1", 0, vectors)
	s.op("RET")
}

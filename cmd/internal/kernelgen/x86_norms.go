package main

// The loops of package solver that reduce an array to 8 lanes. Its length is a positive multiple of 8.

// laneSquares emits the function of the same name in package solver.
func (s x86) laneSquares() string {
	name := s.begin("laneSquares", "x []T", "ret [8]float64")
	load := map[precision]string{single: "VCVTPS2PD", double: "VMOVUPD"}[s.precision]
	s.reduce(2, func(half int) {
		s.op("%s %d(SI), Y2", load, 4*half*s.size)
		s.op("VMULPD Y2, Y2, Y2")
		s.op("VADDPD Y2, Y%d, Y%[1]d", half)
	})
	return name
}

// peaks emits the largest magnitude of each lane. It compares bits as integers, among which NaN is the largest.
func (s x86) peaks() string {
	name := s.begin("peaks", "x []T", "ret [8]T")
	s.op("VMOVUPS %s, Y4", s.constant(s.bits(s.signBit()-1)))
	s.reduce(8/s.lanes(), func(v int) {
		s.op("VPAND %d(SI), Y4, Y2", 32*v)
		if s.precision == single {
			s.op("VPMAXSD Y2, Y%d, Y%[1]d", v)
			return
		}
		s.op("VPCMPGTQ Y%d, Y2, Y3", v)
		s.op("VBLENDVPD Y3, Y2, Y%d, Y%[1]d", v)
	})
	return name
}

// reduce emits the rest of a function whose result is in the first vector registers. The code of update adds the 8
// elements at SI to one of them.
func (s x86) reduce(vectors int, update func(v int)) {
	s.load("x_base", "SI")
	s.load("x_len", "CX")
	for v := range vectors {
		s.op("VXORPS Y%d, Y%[1]d, Y%[1]d", v)
	}
	s.op("PCALIGN $32")

	s.label("loop")
	for v := range vectors {
		update(v)
	}
	s.op("ADDQ $%d, SI", 8*s.size)
	s.op("SUBQ $8, CX")
	s.op("JNZ loop")

	s.pointTo("ret", "DI")
	for v := range vectors {
		s.op("VMOVUPS Y%d, %d(DI)", v, 32*v)
	}
	s.end()
}

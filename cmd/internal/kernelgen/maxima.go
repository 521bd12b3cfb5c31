package main

// The largest element of each row of a matrix, or NaN if the row has one. There is at least one row, and a row has at
// least 32 bytes. Its last vector is read first, and may overlap the others.

func beginRowMaxima(s *source) string { return s.begin("rowMaxima", "dst []T", "x []T", "width int") }

// rowMaxima keeps the maxima of the lanes in Y0. The instruction for them drops some NaNs, so Y1 marks the lanes that have
// had one. BX is the offset of the last vector in a row.
func (s x86) rowMaxima() string {
	name := beginRowMaxima(s.source)
	s.load("dst_base", "DI")
	s.load("dst_len", "CX")
	s.load("x_base", "SI")
	s.loadBytes(s.arg("width"), "BX")
	s.op("SUBQ $32, BX")

	s.label("row")
	s.op("VMOVUPS (SI)(BX*1), Y0")
	s.op("VCMPP? $0x03, Y0, Y0, Y1")
	s.op("XORQ DX, DX")

	s.label("vector")
	s.op("VMOVUPS (SI)(DX*1), Y2")
	s.op("VMAXP? Y2, Y0, Y0")
	s.op("VCMPP? $0x03, Y2, Y2, Y2")
	s.op("VORPS Y2, Y1, Y1")
	s.op("ADDQ $32, DX")
	s.op("CMPQ DX, BX")
	s.op("JB vector")

	halve := func(move string) {
		s.op(move, 0)
		s.op("VMAXP? X2, X0, X0")
		s.op(move, 1)
		s.op("VORPS X2, X1, X1")
	}
	halve("VEXTRACTF128 $1, Y%d, X2")
	halve("VPSRLDQ $8, X%d, X2")
	if s.precision == single {
		halve("VPSRLDQ $4, X%d, X2")
	}

	s.op("VORPS X1, X0, X0") // a mask has the bits of a NaN
	s.op("VMOVS? X0, (DI)")
	s.op("ADDQ $%d, DI", s.size)
	s.op("LEAQ 32(SI)(BX*1), SI")
	s.repeat("row", "CX")
	s.end()
	return name
}

// rowMaxima keeps the maxima of the lanes in V0. R2 points into a row, and R4 to its last vector.
func (s neon) rowMaxima() string {
	name := beginRowMaxima(s.source)
	s.load("dst_len", "R0")
	s.load("dst_base", "R1")
	s.load("x_base", "R2")
	s.loadBytes(s.arg("width"), "R3")
	s.op("SUB $16, R3")

	s.countDown("row", "R0", 1, func() {
		s.op("ADD R3, R2, R4")
		s.op("FMOVQ (R4), F0")

		s.label("vector")
		s.op("FMOVQ.P 16(R2), F1")
		s.compute("VFMAX", 0, 0, 1)
		s.op("CMP R4, R2")
		s.op("BLO vector")

		for bytes := 8; bytes >= s.size; bytes /= 2 {
			s.op("VEXT $%d, V0.B16, V0.B16, V1.B16", bytes)
			s.compute("VFMAX", 0, 0, 1)
		}
		s.op("FMOV?.P F0, %d(R1)", s.size)
		s.op("ADD $16, R4, R2")
	})
	s.op("RET")
	return name
}

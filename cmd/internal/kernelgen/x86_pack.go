package main

import "fmt"

// copyStrip emits a stripCopier of package kernels. The width is a multiple of a Y register.
func (s x86) copyStrip(suffix string, width int) string {
	name := s.begin("copy"+suffix, "k int", "cols int", "src []T", "ld int", "dst []T", "scale T")
	s.load("k", "CX")
	s.load("src_base", "SI")
	s.loadBytes(s.arg("ld"), "R8")
	s.load("dst_base", "DI")
	s.op("VBROADCASTS? %s, Y15", s.arg("scale"))

	vectors := width / s.lanes()
	s.loadBytes(s.arg("cols"), "BX")
	s.maskOf("BX", "AX")
	for v := range vectors {
		s.op("VMOVUPS %d(AX), Y%d", 32*v, v)
	}

	s.label("loop")
	for at := 0; at < 32*vectors; at += 64 {
		s.op("PREFETCHT1 %d(SI)(R8*8)", at)
	}
	for v := range vectors {
		s.op("VMASKMOVPS %d(SI), Y%d, Y14", 32*v, v)
		s.op("VMULP? Y14, Y15, Y14")
		s.op("VMOVUPS Y14, %d(DI)", 32*v)
	}
	s.op("ADDQ R8, SI")
	s.op("ADDQ $%d, DI", 32*vectors)
	s.repeat("loop", "CX")
	s.end()
	return name
}

// transpose emits the scaled transpose of 2 or 8 rows of 4·n elements. An iteration handles 4 elements of each.
func (s x86) transpose(rows int) string {
	name := s.begin(fmt.Sprint("transpose", rows), "n int", "src []T", "ld int", "dst []T", "step int", "scale T")
	s.load("n", "CX")
	s.load("src_base", "SI")
	s.loadBytes(s.arg("ld"), "R8")
	s.load("dst_base", "DI")
	s.loadBytes(s.arg("step"), "R9")
	s.op("VBROADCASTS? %s, Y15", s.arg("scale"))
	s.op("LEAQ (R8)(R8*2), R10")
	s.op("LEAQ (R9)(R9*2), R11")

	s.label("loop")
	if rows == 2 {
		s.twoRows()
	} else {
		s.eightRows()
	}
	s.op("ADDQ $%d, SI", 4*s.size)
	s.op("LEAQ (DI)(R9*4), DI")
	s.repeat("loop", "CX")
	s.end()
	return name
}

func (s x86) twoRows() {
	for first := 0; first < 4; first += 16 / s.size {
		s.op("VMULP? %d(SI), X15, X0", first*s.size)
		s.op("VMULP? %d(SI)(R8*1), X15, X1", first*s.size)
		for i, unpack := range []string{"VUNPCKLP?", "VUNPCKHP?"} {
			s.op("%s X1, X0, X2", unpack)
			if s.precision == double {
				s.op("VMOVUPS X2, %s", row("DI", "", "R9", "R11", first+i))
				continue
			}
			s.op("VMOVLPS X2, %s", row("DI", "", "R9", "R11", 2*i))
			s.op("VMOVHPS X2, %s", row("DI", "", "R9", "R11", 2*i+1))
		}
	}
}

func (s x86) eightRows() {
	s.op("LEAQ (SI)(R8*4), AX")

	// The next call will read the next 8 rows. Alternate iterations prefetch from each half of them.
	s.op("MOVQ SI, R12")
	s.op("TESTQ $1, CX")
	s.op("CMOVQNE AX, R12")
	s.op("LEAQ (R12)(R8*8), R12")
	for i := range 4 {
		s.op("PREFETCHT0 %s", row("R12", "", "R8", "R10", i))
	}

	if s.precision == single {
		s.transposeSingles()
	} else {
		s.transposeDoubles()
	}
}

func (s x86) transposeSingles() {
	for i := range 4 {
		s.loadHalves(i, 0, i, i+4)
	}
	for pair, unpack := range []string{"VUNPCKLPS", "VUNPCKHPS"} {
		s.op("%s Y1, Y0, Y4", unpack)
		s.op("%s Y3, Y2, Y5", unpack)
		s.storeUnpacked(0, 2*pair)
	}
}

func (s x86) transposeDoubles() {
	for pair := range 2 {
		for first := 0; first < 8; first += 4 {
			s.loadHalves(4, 16*pair, first, first+2)
			s.loadHalves(5, 16*pair, first+1, first+3)
			s.storeUnpacked(8*first, 2*pair)
		}
	}
}

// loadHalves fills the halves of a register from two rows of the source, and scales it. Loading them
// separately saves the shuffles between halves.
func (s x86) loadHalves(register, offset, lower, upper int) {
	s.op("VMOVUPS %d%s, X%d", offset, row("SI", "AX", "R8", "R10", lower), register)
	s.op("VINSERTF128 $1, %d%s, Y%d, Y%[3]d", offset, row("SI", "AX", "R8", "R10", upper), register)
	s.op("VMULP? Y15, Y%d, Y%[1]d", register)
}

// storeUnpacked interleaves Y4 and Y5 in units of 8 bytes, into two rows of the destination.
func (s x86) storeUnpacked(offset, first int) {
	for i, unpack := range []string{"VUNPCKLPD", "VUNPCKHPD"} {
		s.op("%s Y5, Y4, Y6", unpack)
		s.op("VMOVUPS Y6, %d%s", offset, row("DI", "", "R9", "R11", first+i))
	}
}

// row returns the memory operand for row i of 8. The registers row0 and row4 point to these rows;
// ld holds the distance between rows, and ld3 three times that.
func row(row0, row4, ld, ld3 string, i int) string {
	if i >= 4 {
		row0 = row4
	}
	index := [...]string{"", "(" + ld + "*1)", "(" + ld + "*2)", "(" + ld3 + "*1)"}[i%4]
	return fmt.Sprintf("(%s)%s", row0, index)
}

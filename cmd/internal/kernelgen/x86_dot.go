package main

import "fmt"

// dot emits the dot product of n blocks of four vectors, with a partial sum for each element of a block.
func (s x86) dot() string {
	name := s.begin("dot", "n int", "x []T", "y []T", "ret T")
	s.load("n", "CX")
	s.load("x_base", "SI")
	s.load("y_base", "DI")
	for v := range 4 {
		s.op("VXORPS Y%d, Y%[1]d, Y%[1]d", v)
	}

	s.label("loop")
	for v := range 4 {
		s.op("VMOVUPS %d(SI), Y4", 32*v)
		s.op("VFMADD231P? %d(DI), Y4, Y%d", 32*v, v)
	}
	s.op("ADDQ $128, SI")
	s.op("ADDQ $128, DI")
	s.repeat("loop", "CX")

	s.op("VADDP? Y1, Y0, Y0")
	s.op("VADDP? Y3, Y2, Y2")
	s.op("VADDP? Y2, Y0, Y0")
	s.storeTotal(s.arg("ret"))
	s.end()
	return name
}

// fourDots emits the field of the same name in package kernels. Column i has two vectors of partial sums, Y(i) and Y(4+i).
func (s x86) fourDots() string {
	name := s.begin("fourDots", "x []T", "b []T", "four *dotRow[T]")
	columns := dotLines[:4]
	s.load("four", "DI")
	for i, pointer := range columns {
		s.loadBytes(fmt.Sprintf("%d(DI)", 8*i), pointer)
		s.op("ADDQ %s, %s", s.arg("b_base"), pointer)
	}
	for v := range 8 {
		s.op("VXORPS Y%d, Y%[1]d, Y%[1]d", v)
	}

	// DX counts bytes up to CX, where the pairs of whole vectors end.
	s.load("x_base", "SI")
	s.loadBytes(s.arg("x_len"), "BX")
	s.op("XORQ DX, DX")
	s.op("MOVQ BX, CX")
	s.op("ANDQ $-64, CX")
	s.op("JZ tail")
	s.op("PCALIGN $32")

	s.label("loop")
	for half := range 2 {
		s.op("VMOVUPS %d(SI)(DX*1), Y8", 32*half)
		for i, pointer := range columns {
			s.op("VFMADD231P? %d(%s)(DX*1), Y8, Y%d", 32*half, pointer, 4*half+i)
		}
	}
	s.op("ADDQ $64, DX")
	s.op("CMPQ DX, CX")
	s.op("JB loop")

	s.label("tail")
	s.op("SUBQ CX, BX")
	s.op("JZ done")
	s.maskOf("BX", "AX")
	for half := range 2 {
		s.op("VMOVUPS %d(AX), Y10", 32*half)
		s.op("VMASKMOVPS %d(SI)(DX*1), Y10, Y8", 32*half)
		for i, pointer := range columns {
			s.op("VMASKMOVPS %d(%s)(DX*1), Y10, Y9", 32*half, pointer)
			s.op("VFMADD231P? Y9, Y8, Y%d", 4*half+i)
		}
	}

	s.label("done")
	for i := range columns {
		s.op("VADDP? Y%d, Y%d, Y%[2]d", 4+i, i)
	}
	s.op("VHADDP? Y1, Y0, Y0")
	s.op("VHADDP? Y3, Y2, Y2")
	for _, v := range []int{0, 2} {
		s.op("VEXTRACTF128 $1, Y%d, X1", v)
		s.op("VADDP? X1, X%d, X%[1]d", v)
	}
	if s.precision == single {
		s.op("VHADDPS X2, X0, X0")
	} else {
		s.op("VMOVUPS X2, 48(DI)")
	}
	s.op("VMOVUPS X0, 32(DI)")
	s.end()
	return name
}

const dotRows, dotCols = 8, 3

// dotLines are the registers that point to the rows, and then to the columns.
var dotLines = [dotRows + dotCols]string{"R8", "R9", "R10", "R11", "R12", "R13", "R14", "R15", "AX", "BX", "SI"}

// dotTile emits the field of the same name in package kernels.
func (s x86) dotTile(f family) string {
	name := s.begin("dotTile"+f.name, "k int", "a []T", "b []T", "t *dotTile[T]")
	s.load("t", "DI")
	for line, pointer := range dotLines {
		s.loadBytes(fmt.Sprintf("%d(DI)", 8*line), pointer)
		if line < dotRows {
			s.op("ADDQ %s, %s", s.arg("a_base"), pointer)
		} else {
			s.op("ADDQ %s, %s", s.arg("b_base"), pointer)
		}
	}
	s.loadBytes(s.arg("k"), "CX")

	// Each product has 64 bytes of partial sums, so AVX2 has registers for only two rows at a time.
	rows := dotRows
	if f == avx2 {
		rows = 2
	}
	for first := 0; first < dotRows; first += rows {
		s.dotPass(f, first, rows)
	}
	s.end()
	return name
}

// dotPass emits the products of some rows with all columns. The sums are in the registers from 4 on.
func (s x86) dotPass(f family, first, rows int) {
	parts := 64 / f.bytes
	sum := func(i, j int) int { return 4 + (i*dotCols+j)*parts }
	for register := 4; register < sum(rows, 0); register++ {
		s.zero(f, fmt.Sprint(f.reg, register))
	}
	s.op("XORQ DX, DX")
	s.op("PCALIGN $32")

	loop := fmt.Sprint("row", first)
	s.label(loop)
	for part := range parts {
		for j := range dotCols {
			s.op("VMOVUPS %d(%s)(DX*1), %s%d", part*f.bytes, dotLines[dotRows+j], f.reg, j)
		}
		for i := range rows {
			s.op("VMOVUPS %d(%s)(DX*1), %s3", part*f.bytes, dotLines[first+i], f.reg)
			for j := range dotCols {
				s.op("VFMADD231P? %s%d, %[1]s3, %[1]s%[3]d", f.reg, j, sum(i, j)+part)
			}
		}
	}
	s.op("ADDQ $64, DX")
	s.op("CMPQ DX, CX")
	s.op("JB %s", loop)

	for i := range rows {
		for j := range dotCols {
			upper := sum(i, j) + 1
			if f == avx512 {
				upper = 0
				s.op("VEXTRACTF64X4 $1, Z%d, Y0", sum(i, j))
			}
			s.op("VADDP? %s%d, %[1]s%[3]d, %[1]s0", f.reg, upper, sum(i, j))
			s.storeTotal(fmt.Sprintf("%d(DI)", 8*(dotRows+dotCols)+(j*dotRows+first+i)*s.size))
		}
	}
}

// storeTotal stores the sum of the lanes of Y0. It overwrites Y1.
func (s x86) storeTotal(to string) {
	s.op("VEXTRACTF128 $1, Y0, X1")
	s.op("VADDP? X1, X0, X1")
	for sums := s.lanes() / 2; sums > 1; sums /= 2 {
		s.op("VHADDP? X1, X1, X1")
	}
	s.op("VMOVS? X1, %s", to)
}

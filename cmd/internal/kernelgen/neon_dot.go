package main

import "fmt"

// The dot products have the same partial sums as those for x86, and add them in the same order. Two vectors of NEON
// correspond to one of AVX2.

// dot emits the dot product of n blocks of eight vectors, with a partial sum for each element of a block.
func (s neon) dot() string {
	name := s.begin("dot", "n int", "x []T", "y []T", "ret T")
	s.load("n", "R0")
	s.load("x_base", "R1")
	s.load("y_base", "R2")
	s.zero(0, 8)

	s.countDown("loop", "R0", 1, func() {
		s.loadVectors("R1", 8, 8)
		s.loadVectors("R2", 16, 8)
		for v := range 8 {
			s.compute("VFMLA", v, 8+v, 16+v)
		}
		s.op("ADD $128, R1")
		s.op("ADD $128, R2")
	})

	s.addPairs(0, 2)
	s.addPairs(4, 6)
	s.addPairs(0, 4)
	s.compute("VFADD", 0, 0, 1)
	s.storeTotal(0, s.lanes(), s.arg("ret"))
	s.op("RET")
	return name
}

// fourDots emits the field of the same name in package kernels. R1 points into x, and the next four registers into the
// columns. Column i has four vectors of partial sums, from V(4·i) on.
func (s neon) fourDots() string {
	const x, columns = 16, 20 // the first vector registers for them
	name := s.begin("fourDots", "x []T", "b []T", "four *dotRow[T]")
	s.load("x_len", "R0")
	s.load("x_base", "R1")
	s.load("b_base", "R6")
	s.load("four", "R7")
	for i := range 4 {
		s.pointToLine(fmt.Sprintf("%d(R7)", 8*i), "R6", 2+i)
	}
	s.zero(0, 16)

	s.whileAtLeast("blocks", "R0", 4*s.lanes(), func() {
		s.loadVectors("R1", x, 4)
		s.op("ADD $64, R1")
		for i := range 4 {
			s.loadVectors(fmt.Sprint("R", 2+i), columns, 4)
			s.op("ADD $64, R%d", 2+i)
			for v := range 4 {
				s.compute("VFMLA", 4*i+v, x+v, columns+v)
			}
		}
	})

	// The last block is loaded lane by lane, until the elements end.
	for v := range 4 {
		loaded := fmt.Sprint("loaded", v)
		s.op("CBZ R0, done")
		s.zero(x, 1)
		s.zero(columns, 4)
		for lane := range s.lanes() {
			s.op("VLD1.P %d(R1), V%d.?[%d]", s.size, x, lane)
			for i := range 4 {
				s.op("VLD1.P %d(R%d), V%d.?[%d]", s.size, 2+i, columns+i, lane)
			}
			s.op("SUB $1, R0")
			s.op("CBZ R0, %s", loaded)
		}

		s.label(loaded)
		for i := range 4 {
			s.compute("VFMLA", 4*i+v, x, columns+i)
		}
	}

	s.label("done")
	for i := range 4 {
		low, high := 4*i, 4*i+1
		s.addPairs(low, low+2)
		s.compute("VFADDP", low, low, low)
		s.compute("VFADDP", high, high, high)
		s.compute("VFADD", low, low, high)
		s.storeTotal(low, s.lanes()/2, fmt.Sprintf("%d(R7)", 32+i*s.size))
	}
	s.op("RET")
	return name
}

// dotTile emits the field of the same name in package kernels. Each product has four vectors of partial sums, so a pass
// handles two rows. R0 and R1 point into them, and the next three registers into the columns.
func (s neon) dotTile() string {
	const rows = 2
	const lines = rows + dotCols
	sum := func(i, j int) int { return 8 + 4*(i*dotCols+j) }

	name := s.begin("dotTile", "k int", "a []T", "b []T", "t *dotTile[T]")
	s.load("a_base", "R5")
	s.load("b_base", "R6")
	s.load("t", "R7")
	s.op("MOVD R7, R8")                          // the offsets of this pass's rows
	s.op("ADD $%d, R7, R9", 8*(dotRows+dotCols)) // their sums
	s.op("MOVD $%d, R10", dotRows)

	s.countDown("pass", "R10", rows, func() {
		for i := range rows {
			s.pointToLine(fmt.Sprintf("%d(R8)", 8*i), "R5", i)
		}
		for j := range dotCols {
			s.pointToLine(fmt.Sprintf("%d(R7)", 8*(dotRows+j)), "R6", rows+j)
		}
		s.zero(sum(0, 0), 4*rows*dotCols)
		s.load("k", "R11")

		s.countDown("block", "R11", 4*s.lanes(), func() {
			for v := range 4 {
				for line := range lines {
					s.op("FMOVQ %d(R%d), F%[2]d", 16*v, line)
				}
				for i := range rows {
					for j := range dotCols {
						s.compute("VFMLA", sum(i, j)+v, i, rows+j)
					}
				}
			}
			for line := range lines {
				s.op("ADD $64, R%d", line)
			}
		})

		for i := range rows {
			for j := range dotCols {
				first := sum(i, j)
				s.addPairs(first, first+2)
				s.compute("VFADD", first, first, first+1)
				s.storeTotal(first, s.lanes(), fmt.Sprintf("%d(R9)", (j*dotRows+i)*s.size))
			}
		}
		s.op("ADD $%d, R8", 8*rows)
		s.op("ADD $%d, R9", s.size*rows)
	})
	s.op("RET")
	return name
}

// pointToLine points a general register into a matrix, at the offset in elements that a memory operand has.
func (s neon) pointToLine(offset, matrix string, register int) {
	s.op("MOVD %s, R%d", offset, register)
	s.op("ADD R%d<<%d, %s, R%[1]d", register, s.sizeShift(), matrix)
}

// addPairs adds two consecutive vectors to two others.
func (s neon) addPairs(to, from int) {
	s.compute("VFADD", to, to, from)
	s.compute("VFADD", to+1, to+1, from+1)
}

// storeTotal stores the sum of the first lanes of a vector, which it overwrites.
func (s neon) storeTotal(v, lanes int, to string) {
	for ; lanes > 1; lanes /= 2 {
		s.compute("VFADDP", v, v, v)
	}
	s.op("FMOV? F%d, %s", v, to)
}

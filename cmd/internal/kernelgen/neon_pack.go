package main

import "fmt"

// copyStrip emits a stripCopier of package kernels. The width is a power of two.
//
// NEON has no masked loads. So each bit that is set in cols gets its own pass over the lines, for so many elements.
func (s neon) copyStrip(suffix string, width int) string {
	name := s.begin("copy"+suffix, "k int", "cols int", "src []T", "ld int", "dst []T", "scale T")
	s.loadBytes(s.arg("cols"), "R0")
	s.load("src_base", "R1")
	s.loadBytes(s.arg("ld"), "R2")
	s.load("dst_base", "R3")
	s.broadcast(s.arg("scale"), 31)

	for bytes := width * s.size; bytes >= s.size; bytes /= 2 {
		label := fmt.Sprint("bytes", bytes)
		s.op("TST $%d, R0", bytes)
		s.op("BEQ %sDone", label)
		s.load("k", "R4")
		s.op("MOVD R1, R5")
		s.op("MOVD R3, R6")

		s.countDown(label, "R4", 1, func() {
			s.op("ADD R2<<3, R5, R7") // 8 lines ahead
			s.op("PRFM (R7), PLDL2KEEP")
			s.copyScaled("R5", "R6", bytes)
			s.op("ADD R2, R5")
			s.op("ADD $%d, R6", width*s.size)
		})
		s.op("ADD $%d, R1", bytes)
		s.op("ADD $%d, R3", bytes)
		s.label(label + "Done")
	}
	s.op("RET")
	return name
}

// copyScaled copies some vectors, or a part of one, and multiplies by V31.
func (s neon) copyScaled(from, to string, bytes int) {
	if move, isPart := map[int]string{4: "FMOVS", 8: "FMOVD"}[bytes]; isPart {
		s.op("%s (%s), F0", move, from)
		s.compute("VFMUL", 0, 0, 31)
		s.op("%s F0, (%s)", move, to)
		return
	}

	vectors := bytes / 16
	s.loadVectors(from, 0, vectors)
	for v := range vectors {
		s.compute("VFMUL", v, v, 31)
	}
	s.storeVectors(to, 0, vectors)
}

// transpose emits the scaled transpose of 2 or 8 rows of 4·n elements. The registers from R8 on point into the rows.
func (s neon) transpose(rows int) string {
	name := s.begin(fmt.Sprint("transpose", rows), "n int", "src []T", "ld int", "dst []T", "step int", "scale T")
	s.load("n", "R0")
	s.op("LSL $2, R0")
	s.loadBytes(s.arg("ld"), "R1")
	s.load("dst_base", "R2")
	s.loadBytes(s.arg("step"), "R3")
	s.broadcast(s.arg("scale"), 31)
	s.load("src_base", "R8")
	for i := 1; i < rows; i++ {
		s.op("ADD R1, R%d, R%d", 8+i-1, 8+i)
	}

	s.countDown("loop", "R0", s.lanes(), func() {
		for i := range rows {
			s.op("FMOVQ.P 16(R%d), F%d", 8+i, i)
			s.compute("VFMUL", i, i, 31)
		}

		group := min(rows, s.lanes())
		first := s.interleave(rows, group)
		for line := range s.lanes() {
			if group < s.lanes() { // two lines of float32 share a register
				s.op("VST1 V%d.D[%d], (R2)", first+line/2, line%2)
			} else {
				for i := 0; i < rows; i += group {
					s.op("FMOVQ F%d, %d(R2)", first+i+line, i*s.size)
				}
			}
			s.op("ADD R3, R2")
		}
	})
	s.op("RET")
	return name
}

// interleave divides the first vector registers into groups, and interleaves the lanes of each: the first lanes of all
// its vectors come first, then the second ones. It returns the first register of the result.
func (s neon) interleave(vectors, group int) int {
	from := 0
	for done := 1; done < group; done *= 2 {
		to := from + vectors
		for first := 0; first < vectors; first += group {
			for i := range group / 2 {
				x, y := from+first+i, from+first+i+group/2
				s.compute("VZIP1", to+first+2*i, x, y)
				s.compute("VZIP2", to+first+2*i+1, x, y)
			}
		}
		from = to
	}
	return from
}

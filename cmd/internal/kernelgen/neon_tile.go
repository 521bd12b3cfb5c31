package main

import (
	"fmt"
	"strings"
)

// The largest tile has 24 vectors of sums. A processor with four pipelines and a latency of four cycles needs 16 to stay
// busy. Its shape in elements is that of AVX2.
const neonRows, neonVectors = 6, 4

// tilings emits the tiles in all sizes, and returns the entries of the field of the same name in package kernels.
func (s neon) tilings() []string {
	var table []string
	for rows := 1; rows <= neonRows; rows++ {
		var names []string
		for vectors := 1; vectors <= neonVectors; vectors++ {
			names = append(names, neonTile{s, rows, vectors}.emit())
		}
		table = append(table, "{"+strings.Join(names, ", ")+"}")
	}

	return []string{`"neon": ` + braces([]string{
		fmt.Sprint("lanes: ", s.lanes()),
		"copyRight: " + s.copyStrip("Right", neonVectors*s.lanes()),
		"tiles: " + s.literal("[][]tile", table),
		"dotTile: " + s.dotTile(),
	})}
}

// A neonTile emits the function for one size; package kernels describes its arguments, in the types tile and tileRow.
// V0 to V3 hold a row of B, V4 to V7 elements of A, and the other vectors the sums. The general registers are:
//
//	R0          the tileRow                    R4        a column of A, in bytes
//	R1, R10     the strip of B, and its row    R5        a row of B, in bytes
//	R2          the tile of C                  R6        a row of C, in bytes
//	R3, R8      tiles and terms left           R7        lastLanes
//	R19 to R24  the rows of A                  R9        the offset of the current term in them
//	R11, R12    addresses                      R13       whether the product is added to C
type neonTile struct {
	neon
	rows, vectors int
}

func (t neonTile) sum(i, v int) int    { return 8 + i*t.vectors + v }
func (t neonTile) factor(i int) int    { return 4 + i%4 }
func (t neonTile) rowOfA(i int) string { return fmt.Sprint("R", 19+i) }

func (t neonTile) emit() string {
	name := t.begin(fmt.Sprintf("tile%dx%d", t.rows, t.vectors), "a []T", "b []T", "c []T", "r *tileRow")
	t.load("r", "R0")
	t.load("b_base", "R1")
	t.load("c_base", "R2")
	t.op("MOVD tileRow_count(R0), R3")
	t.loadBytes("tileRow_aCol(R0)", "R4")
	t.loadBytes("tileRow_bRow(R0)", "R5")
	t.loadBytes("tileRow_cRow(R0)", "R6")
	t.op("MOVD tileRow_lastLanes(R0), R7")
	t.op("MOVBU tileRow_add(R0), R13")

	t.load("a_base", t.rowOfA(0))
	t.loadBytes("tileRow_aRow(R0)", "R11")
	for i := 1; i < t.rows; i++ {
		t.op("ADD R11, %s, %s", t.rowOfA(i-1), t.rowOfA(i))
	}

	t.countDown("tile", "R3", 1, func() {
		t.zero(t.sum(0, 0), t.rows*t.vectors)
		t.eachRowOfC("R2", func(int) { t.op("PRFM (R11), PSTL1KEEP") })
		t.op("MOVD tileRow_k(R0), R8")
		t.op("MOVD ZR, R9")
		t.op("MOVD R1, R10")

		t.op("CMP $%d, R7", t.lanes())
		t.op("BNE partial")
		t.wholeTile()
		t.op("B stored")
		t.label("partial")
		t.partialTile()

		t.label("stored")
		t.loadBytes("tileRow_bStrip(R0)", "R11")
		t.op("ADD R11, R1")
		t.op("ADD $%d, R2", 16*t.vectors)
	})
	t.op("RET")
	return name
}

// wholeTile emits the product for rows of whole vectors. Its loop has time for a prefetch, so it ignores tileRow.prefetch.
func (t neonTile) wholeTile() {
	t.op("ADD R5<<4, R10, R11") // 16 rows ahead
	t.terms("wholeTerms", func() {
		t.loadVectors("R10", 0, t.vectors)
		t.op("PRFM (R11), PLDL1KEEP")
		t.op("ADD R5, R11")
	})
	t.storeVectorsOfC("whole", t.vectors)
}

// partialTile emits the product for rows whose last vector has only R7 elements. It touches no memory beyond them.
func (t neonTile) partialTile() {
	last := t.vectors - 1

	// A vector of float32 may have a second and a third element. If it has not, its last one is loaded again.
	var furtherLanes []string
	if t.precision == single {
		furtherLanes = []string{"R11", "R12"}
		t.op("ADD $%d, R10, R14", 16*last)
		t.op("LSR $1, R7, R11")
		t.op("SUB $1, R7, R12")
		for _, lane := range furtherLanes {
			t.op("ADD %s<<2, R14, %[1]s", lane)
		}
	}
	t.terms("partialTerms", func() {
		t.loadVectors("R10", 0, last)
		t.op("FMOV? %d(R10), F%d", 16*last, last)
		for i, lane := range furtherLanes {
			t.op("VLD1.P (%s)(R5), V%d.S[%d]", lane, last, 1+i)
		}
	})
	if last > 0 {
		t.storeVectorsOfC("partial", last)
	}

	// Each iteration stores the first lane of the last sums, and rotates the next one into it.
	t.op("ADD $%d, R2, R12", 16*last)
	t.op("MOVD R7, R8")
	t.countDown("lane", "R8", 1, func() {
		t.op("CBZ R13, laneStore")
		t.eachRowOfC("R12", func(i int) {
			t.op("FMOV? (R11), F0")
			t.compute("VFADD", t.sum(i, last), t.sum(i, last), 0)
		})

		t.label("laneStore")
		t.eachRowOfC("R12", func(i int) {
			t.op("FMOV? F%d, (R11)", t.sum(i, last))
			t.op("VEXT $%d, V%d.B16, V%[2]d.B16, V%[2]d.B16", t.size, t.sum(i, last))
		})
		t.op("ADD $%d, R12", t.size)
	})
}

// terms emits the loop over the terms. An element of A is loaded into the first lane only: on some processors a load
// into all lanes would take time from the multiplications.
func (t neonTile) terms(label string, loadRowOfB func()) {
	loadFactor := func(i int) {
		if i < t.rows {
			t.op("FMOV? (%s)(R9), F%d", t.rowOfA(i), t.factor(i))
		}
	}

	t.op("PCALIGN $32")
	t.countDown(label, "R8", 1, func() {
		loadRowOfB()
		for i := range 4 {
			loadFactor(i)
		}
		for i := range t.rows {
			for v := range t.vectors {
				t.op("VFMLA V%d.?[0], V%d.#, V%d.#", t.factor(i), v, t.sum(i, v))
			}
			loadFactor(i + 4)
		}
		t.op("ADD R4, R9")
		t.op("ADD R5, R10")
	})
}

// storeVectorsOfC emits the update of the first vectors of each row.
func (t neonTile) storeVectorsOfC(label string, vectors int) {
	t.op("CBZ R13, %sStore", label)
	t.eachRowOfC("R2", func(i int) {
		t.loadVectors("R11", 0, vectors)
		for v := range vectors {
			t.compute("VFADD", t.sum(i, v), t.sum(i, v), v)
		}
	})

	t.label(label + "Store")
	t.eachRowOfC("R2", func(i int) { t.storeVectors("R11", t.sum(i, 0), vectors) })
}

// eachRowOfC calls emit with R11 at each row, beginning at an address in the first one.
func (t neonTile) eachRowOfC(address string, emit func(i int)) {
	t.op("MOVD %s, R11", address)
	for i := range t.rows {
		if i > 0 {
			t.op("ADD R6, R11")
		}
		emit(i)
	}
}

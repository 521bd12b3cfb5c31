package main

import "fmt"

// A strip is a few rows of A or columns of B. A tile is the block of C that one strip of each yields; it is
// accumulated in vector registers. Package kernels describes the arguments, in its types tile and tileRow.

// A family describes the tiles for one instruction set.
type family struct {
	name    string // a part of the names of its functions
	reg     string // the letter of its vector registers
	bytes   int    // in a register
	rows    int    // of the tallest tile; at most 10
	vectors int    // in a row of the widest tile
}

var (
	avx2    = family{name: "AVX2", reg: "Y", bytes: 32, rows: 6, vectors: 2}
	avx512  = family{name: "AVX512", reg: "Z", bytes: 64, rows: 8, vectors: 3}
	tall512 = family{name: "Tall512", reg: "Z", bytes: 64, rows: 10, vectors: 2}
	wide256 = family{name: "Wide256", reg: "Y", bytes: 32, rows: 1, vectors: 6}
)

// tilings emits the entries of the field of the same name in package kernels.
func (s x86) tilings() []string {
	return []string{
		`"avx2": ` + s.tiling(avx2), `"wide256": ` + s.tiling(wide256),
		`"avx512": ` + s.tiling(avx512), `"tall512": ` + s.tiling(tall512),
	}
}

// tiling emits the tiles of a family in all sizes, and returns their table.
func (s x86) tiling(f family) string {
	var table []string
	for rows := 1; rows <= f.rows; rows++ {
		names := ""
		for vectors := 1; vectors <= f.vectors; vectors++ {
			t := tile{s, f, rows, vectors}
			if f == tall512 && rows <= avx512.rows {
				t.family = avx512 // which has this size already
			} else {
				t.emit()
			}
			names += s.goName(t.name()) + ", "
		}
		table = append(table, "{"+names+"}")
	}

	lanes := f.bytes / s.size
	fields := []string{
		fmt.Sprint("lanes: ", lanes),
		"copyRight: " + s.copyStrip(f.name, f.vectors*lanes),
		"tiles: " + s.literal("[][]tile", table),
	}
	if f == avx2 || f == avx512 {
		fields = append(fields, "dotTile: "+s.dotTile(f))
	}
	return braces(fields)
}

// A tile emits the function for one size. The first vector registers hold a row of B, the next two the elements of A
// that multiply it, and the others the sums. The general registers are:
//
//	BX        the tileRow                   R8, R9  1 and 3 rows of A, in bytes
//	SI, AX    rows 0 and 5 of A             R10     a column of A
//	R13, DI   the strip of B, and its row   R11     a row of B
//	DX        the tile of C                 R12     a row of C
//	R14, CX   tiles and terms left          R15     the distance of prefetches, or the address of a mask
type tile struct {
	x86
	family        family
	rows, vectors int
}

// isAVX2 is false for a tile of AVX-512.
func (t tile) isAVX2() bool { return t.family.reg == avx2.reg }

func (t tile) name() string { return fmt.Sprintf("tile%dx%d%s", t.rows, t.vectors, t.family.name) }

func (t tile) emit() {
	t.begin(t.name(), "a []T", "b []T", "c []T", "r *tileRow")
	t.load("r", "BX")
	t.load("b_base", "R13")
	t.load("c_base", "DX")
	t.loadBytes("tileRow_aRow(BX)", "R8")
	t.op("LEAQ (R8)(R8*2), R9")
	t.loadBytes("tileRow_aCol(BX)", "R10")
	t.loadBytes("tileRow_bRow(BX)", "R11")
	t.loadBytes("tileRow_cRow(BX)", "R12")
	t.op("MOVQ tileRow_count(BX), R14")
	if !t.isAVX2() {
		t.op("MOVQ tileRow_lastLanes(BX), CX")
		t.op("XORL AX, AX")
		t.op("BTSL CX, AX")
		t.op("DECL AX")
		t.op("KMOVW AX, K1")
	}

	t.label("tile")
	t.eachSum(func(sum, inC string, _ bool) {
		t.zero(t.family, sum)
		t.op("PREFETCHT0 %s", inC)
	})
	t.multiply()
	if !t.isAVX2() {
		t.storeAVX512()
	} else {
		t.storeAVX2()
	}

	t.loadBytes("tileRow_bStrip(BX)", "AX")
	t.op("ADDQ AX, R13")
	t.op("ADDQ $%d, DX", t.vectors*t.family.bytes)
	t.repeat("tile", "R14")
	t.end()
}

func (t tile) vector(i int) string { return fmt.Sprint(t.family.reg, i) }
func (t tile) sum(i, v int) string { return t.vector(t.vectors + 2 + i*t.vectors + v) }

func (t tile) rowOfA(i int) string {
	return [...]string{"(SI)", "(AX)"}[i/5] + [...]string{"", "(R8*1)", "(R8*2)", "(R9*1)", "(R8*4)"}[i%5]
}

// eachSum calls emit with each register of sums and its memory operand in C. isLast marks the last one of a row.
func (t tile) eachSum(emit func(sum, inC string, isLast bool)) {
	t.op("MOVQ DX, AX")
	for i := range t.rows {
		if i > 0 {
			t.op("ADDQ R12, AX")
		}
		for v := range t.vectors {
			emit(t.sum(i, v), fmt.Sprintf("%d(AX)", v*t.family.bytes), v == t.vectors-1)
		}
	}
}

// multiply emits the loop over the terms.
func (t tile) multiply() {
	t.load("a_base", "SI")
	t.op("LEAQ (SI)(R8*4), AX")
	t.op("ADDQ R8, AX")
	t.op("MOVQ R13, DI")
	t.op("MOVQ tileRow_k(BX), CX")
	t.op("CMPQ tileRow_lastLanes(BX), $%d", t.family.bytes/t.size)
	t.op("JNE partialB")
	if t.vectors == t.family.vectors {
		t.op("CMPB tileRow_prefetch(BX), $0")
		t.op("JEQ %s", cached)
		t.op("IMUL3Q $16, R11, R15") // rows ahead
		t.terms(prefetching)
		t.op("JMP summed")
	}
	t.terms(cached)
	t.op("JMP summed")

	t.label("partialB")
	if t.isAVX2() {
		t.loadBytes("tileRow_lastLanes(BX)", "DI")
		t.maskOf("DI", "R15")
	}
	t.op("MOVQ R13, DI") // also for AVX-512: the assembler of Go 1.26 hangs on a jump to PCALIGN
	t.terms(masked)
	t.label("summed")
}

// The forms of the loop over the terms, and their labels. Prefetching B and masking its last vector both take
// time from the multiplications.
const (
	cached      = "cached"
	prefetching = "prefetching"
	masked      = "masked"
)

func (t tile) terms(form string) {
	t.op("PCALIGN $32")
	t.label(form)
	for v := range t.vectors {
		switch at := v * t.family.bytes; {
		case form != masked || v < t.vectors-1:
			t.op("VMOVUPS %d(DI), %s", at, t.vector(v))
		case !t.isAVX2():
			t.op("VMOVUP?.Z %d(DI), K1, %s", at, t.vector(v))
		default:
			t.op("VMOVUPS (R15), %s", t.vector(v))
			t.op("VMASKMOVPS %d(DI), %s, %[2]s", at, t.vector(v))
		}
	}
	if form == prefetching {
		for at := 0; at < t.vectors*t.family.bytes; at += 64 {
			t.op("PREFETCHT0 %d(DI)(R15*1)", at)
		}
	}

	for i := range t.rows {
		factor := t.vector(t.vectors + i%2)
		t.op("VBROADCASTS? %s, %s", t.rowOfA(i), factor)
		for v := range t.vectors {
			t.op("VFMADD231P? %s, %s, %s", t.vector(v), factor, t.sum(i, v))
		}
	}

	t.op("ADDQ R10, SI")
	if t.rows > 5 {
		t.op("ADDQ R10, AX")
	}
	t.op("ADDQ R11, DI")
	t.repeat(form, "CX")
}

// storeAVX512 emits the update of C. K1 masks the last vector of each row.
func (t tile) storeAVX512() {
	mask := map[bool]string{true: "K1, "}
	t.ifAdding(func(sum, inC string, isLast bool) {
		t.op("VADDP? %s, %s, %s%[2]s", inC, sum, mask[isLast])
	})
	t.eachSum(func(sum, inC string, isLast bool) {
		t.op("VMOVUP? %s, %s%s", sum, mask[isLast], inC)
	})
}

// storeAVX2 emits the update of C. Whole vectors avoid the masked store, which is slow on AMD's processors.
func (t tile) storeAVX2() {
	t.loadBytes("tileRow_lastLanes(BX)", "CX")
	t.maskOf("CX", "AX")
	t.op("VMOVUPS (AX), Y0")
	t.ifAdding(func(sum, inC string, isLast bool) {
		if isLast {
			t.op("VMASKMOVPS %s, Y0, Y1", inC)
			inC = "Y1"
		}
		t.op("VADDP? %s, %s, %[2]s", inC, sum)
	})

	t.op("CMPQ CX, $32")
	t.op("JNE partial")
	t.eachSum(func(sum, inC string, _ bool) { t.op("VMOVUPS %s, %s", sum, inC) })
	t.op("JMP stored")

	t.label("partial")
	t.eachSum(func(sum, inC string, isLast bool) {
		if isLast {
			t.op("VMASKMOVPS %s, Y0, %s", sum, inC)
		} else {
			t.op("VMOVUPS %s, %s", sum, inC)
		}
	})
	t.label("stored")
}

// ifAdding is eachSum for code that runs only if the product is added to C.
func (t tile) ifAdding(emit func(sum, inC string, isLast bool)) {
	t.op("CMPB tileRow_add(BX), $0")
	t.op("JEQ store")
	t.eachSum(emit)
	t.label("store")
}

func (s x86) zero(f family, register string) {
	xor := map[string]string{"Y": "VPXOR", "Z": "VPXORQ"}[f.reg]
	s.op("%s %s, %[2]s, %[2]s", xor, register)
}

package main

import (
	"fmt"
	"slices"
)

// Instructions that treat each lane by itself, and those that do not distinguish lanes.
var (
	neonUnary  = map[operation]string{opSqrt: "VFSQRT", opRound: "VFRINTN"}
	neonBinary = map[operation]string{
		opAdd: "VFADD", opSub: "VFSUB", opMul: "VFMUL", opDiv: "VFDIV", opFusedMulAdd: "VFMLA", opMin: "VFMIN", opMax: "VFMAX",
		opEqual: "VFCMEQ", opGreater: "VFCMGT", opAtLeast: "VFCMGE", opAddBits: "VADD",
	}
	neonBitwise = map[operation]string{opAnd: "VAND", opOr: "VORR", opXor: "VEOR"}
)

var neonMachine = machine{
	registers: 32,
	vectors:   iterationBytes / 16,
	overwrites: func(v *value) int {
		if v.op == opFusedMulAdd || v.op == opChoose {
			return 2 // the addend, or the mask
		}
		return -1
	},
	readsFromMemory: func(*value) int { return -1 },
}

// farthestPrefetch is the largest offset that the instruction can hold.
const farthestPrefetch = 32760

// loop keeps the number of remaining elements in R0. R1 points to the scalars, R2 to the constants, and the registers
// from R3 on into the arrays. NEON has no masked loads, so the tail handles one element at a time, in the first lane.
func (s neon) loop(l loop) {
	p := neonMachine.plan(l)
	pointer := func(array string) string { return fmt.Sprint("R", 3+slices.Index(p.arrays, array)) }
	iteration := func(steps []*step, move string, bytes int) {
		for _, st := range steps {
			switch st.op {
			case opElement:
				s.op("%s %d(%s), F%d", move, 16*st.vector, pointer(st.array), st.register)
			case opStore:
				s.op("%s F%d, %d(%s)", move, st.inputs[0].register, 16*st.vector, pointer(st.array))
			default:
				s.step(st)
			}
		}
		for _, array := range p.arrays {
			s.op("ADD $%d, %s", bytes, pointer(array))
		}
	}

	s.load(l.length, "R0")
	if l.scalars != "" {
		s.pointTo(l.scalars, "R1")
	}
	s.op("MOVD $constants<>(SB), R2")
	for _, array := range p.arrays {
		s.pointTo(array, pointer(array))
	}
	for _, st := range p.setup {
		s.step(st)
	}

	s.whileAtLeast("vectors", "R0", iterationBytes/s.size, func() {
		if l.ahead > 0 {
			for _, array := range p.arrays {
				s.op("PRFM %d(%s), PLDL2KEEP", min(l.ahead, farthestPrefetch), pointer(array))
			}
		}
		iteration(p.body, "FMOVQ", iterationBytes)
	})
	if l.hasTail {
		s.whileAtLeast("elements", "R0", 1, func() { iteration(p.tail, "FMOV?", s.size) })
	}
	s.op("RET")
}

// step emits one that touches no array.
func (s neon) step(st *step) {
	to := st.register
	var from []int
	for _, in := range st.inputs {
		from = append(from, in.register)
	}
	if i := neonMachine.overwrites(st.value); i >= 0 && from[i] != to {
		s.op("VMOV V%d.B16, V%d.B16", from[i], to)
	}

	switch st.op {
	case opConstant:
		s.op("FMOVQ %d(R2), F%d", s.constantOffset(st.value), to)
	case opScalar:
		s.broadcast(fmt.Sprintf("%d(R1)", st.index*s.size), to)
	case opShiftLeft:
		s.op("VSHL $%d, V%d.#, V%d.#", st.shift, from[0], to)
	case opShiftRight:
		s.op("VUSHR $%d, V%d.#, V%d.#", st.shift, from[0], to)
	case opSqrt, opRound:
		s.op("%s V%d.#, V%d.#", neonUnary[st.op], from[0], to)
	case opAnd, opOr, opXor:
		s.computeBits(neonBitwise[st.op], to, from[0], from[1])
	case opAndNot:
		s.computeBits("VBIC", to, from[1], from[0])
	case opChoose:
		s.computeBits("VBSL", to, from[1], from[0])
	default:
		s.compute(neonBinary[st.op], to, from[0], from[1])
	}
}

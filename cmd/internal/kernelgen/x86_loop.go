package main

import (
	"fmt"
	"slices"
	"strings"
)

// x86Instructions has those that take their operands in reverse order, and then the register for the result.
var x86Instructions = map[operation]string{
	opAdd: "VADDP?", opSub: "VSUBP?", opMul: "VMULP?", opDiv: "VDIVP?",
	opSqrt: "VSQRTP?", opRound: "VROUNDP? $0,", opMin: "VMINP?", opMax: "VMAXP?",
	opEqual: "VCMPP? $0x00,", opGreater: "VCMPP? $0x1e,", opAtLeast: "VCMPP? $0x1d,", opChoose: "VBLENDVP?",
	opAnd: "VANDPS", opAndNot: "VANDNPS", opOr: "VORPS", opXor: "VXORPS", opAddBits: "VPADD#",
}

// A fused multiply-add overwrites its addend, or else a factor if the addend is a constant.
func addsConstant(v *value) bool { return v.op == opFusedMulAdd && v.operands[2].op == opConstant }

var x86Machine = machine{
	registers: 16,
	vectors:   1,
	overwrites: func(v *value) int {
		switch {
		case addsConstant(v):
			return 0
		case v.op == opFusedMulAdd:
			return 2
		}
		return -1
	},
	readsFromMemory: func(v *value) int {
		if addsConstant(v) {
			return 2
		}
		return 1
	},
}

// loop keeps the address of the scalars in AX. The registers from R8 on point to where the whole vectors of each array
// end. These have CX bytes, and the offset DX counts from -CX up to 0.
func (s x86) loop(l loop) {
	m := x86Machine
	if l.hasTail {
		m.registers-- // Y15 has its mask
	}

	p := m.plan(l)
	base := func(array string) string { return fmt.Sprint("R", 8+slices.Index(p.arrays, array)) }
	emit := func(steps []*step, move string) {
		for _, st := range steps {
			if st.array == "" {
				s.step(st)
				continue
			}

			inArray := fmt.Sprintf("(%s)(DX*1)", base(st.array))
			if st.op == opStore {
				s.op(move, s.operand(st.inputs[0]), inArray)
			} else {
				s.op(move, inArray, s.operand(st))
			}
		}
	}

	s.beginLoop(l, p, iterationBytes, func() { emit(p.setup, "") })
	emit(p.body, "VMOVUPS %s, %s")
	s.endLoop(iterationBytes)

	if l.hasTail {
		s.op("SUBQ CX, BX")
		s.op("JZ done")
		s.maskOf("BX", "SI")
		s.op("VMOVUPS (SI), Y15")
		emit(p.tail, "VMASKMOVPS %s, Y15, %s")
		s.label("done")
	}
	s.end()
}

// beginLoop emits all that comes before the body, for iterations of so many bytes. BX gets the bytes of an array.
func (s x86) beginLoop(l loop, p plan, bytes int, setUp func()) {
	for i, array := range p.arrays {
		s.pointTo(array, fmt.Sprint("R", 8+i))
	}
	if l.scalars != "" {
		s.pointTo(l.scalars, "AX")
	}
	setUp()

	s.loadBytes(s.arg(l.length), "BX")
	s.op("MOVQ BX, CX")
	s.op("ANDQ $-%d, CX", bytes)
	for i := range p.arrays {
		s.op("ADDQ CX, R%d", 8+i)
	}
	s.op("XORQ DX, DX")
	s.op("SUBQ CX, DX")
	s.op("JZ tail")
	s.op("PCALIGN $32")

	s.label("loop")
	if l.ahead > 0 {
		for i := range p.arrays {
			s.op("PREFETCHT1 %d(R%d)(DX*1)", l.ahead, 8+i)
		}
	}
}

func (s x86) endLoop(bytes int) {
	// On Skylake a short loop takes 40 % longer if its last two instructions reach a multiple of 32 bytes (Intel's
	// "jump conditional code erratum"). There they have 6 bytes.
	s.op("PCALIGN $8")
	s.op("ADDQ $%d, DX", bytes)
	s.op("JNZ loop")
	s.label("tail")
}

// step emits one that touches no array.
func (s x86) step(st *step) {
	to := s.operand(st)
	var from []string
	for _, in := range st.inputs {
		from = append(from, s.operand(in))
	}
	if i := x86Machine.overwrites(st.value); i >= 0 && from[i] != to {
		s.op("VMOVAPS %s, %s", from[i], to)
	}

	switch {
	case st.op == opConstant:
		s.op("VMOVUPS %s, %s", s.constant(st.value), to)
	case st.op == opScalar:
		s.op("VBROADCASTS? %d(AX), %s", st.index*s.size, to)
	case st.op == opShiftLeft:
		s.op("VPSLL# $%d, %s, %s", st.shift, from[0], to)
	case st.op == opShiftRight:
		s.op("VPSRL# $%d, %s, %s", st.shift, from[0], to)
	case addsConstant(st.value):
		s.op("VFMADD213P? %s, %s, %s", from[2], from[1], to)
	case st.op == opFusedMulAdd:
		s.op("VFMADD231P? %s, %s, %s", from[1], from[0], to)
	default:
		slices.Reverse(from)
		s.op("%s %s, %s", x86Instructions[st.op], strings.Join(from, ", "), to)
	}
}

func (s x86) operand(st *step) string {
	if st.register == inMemory {
		return s.constant(st.value)
	}
	return fmt.Sprint("Y", st.register)
}

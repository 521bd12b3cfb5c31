package main

import (
	"fmt"
	"slices"
	"strings"
)

// A wideX86 emits the loops of formulas with registers of 64 bytes. They have the operations of the loops for AVX2, and so the same
// results. They need AVX-512 F and DQ, and BMI2.
type wideX86 struct{ x86 }

const wideBytes = 64

func (s x86) wide() target         { return wideX86{s} }
func (wideX86) loopSuffix() string { return "AVX512" }

// loop uses the registers of x86.loop. K1 selects the elements of the tail, which every loop has.
func (s wideX86) loop(l loop) {
	m := x86Machine
	m.registers = 32
	l.hasTail = true
	p := m.plan(l)

	base := func(array string) string { return fmt.Sprint("R", 8+slices.Index(p.arrays, array)) }
	emit := func(steps []*step, load, store string) {
		for _, st := range steps {
			switch inArray := fmt.Sprintf("(%s)(DX*1)", base(st.array)); {
			case st.array == "":
				s.step(st)
			case st.op == opStore:
				s.op(store, s.operand(st.inputs[0]), inArray)
			default:
				s.op(load, inArray, s.operand(st))
			}
		}
	}

	s.beginLoop(l, p, wideBytes, func() { emit(p.setup, "", "") })
	emit(p.body, "VMOVUPS %s, %s", "VMOVUPS %s, %s")
	s.endLoop(wideBytes)

	s.op("SUBQ CX, BX")
	s.op("JZ done")
	s.op("SHRQ $2, BX")
	s.op("MOVL $-1, SI")
	s.op("BZHIL BX, SI, SI")
	s.op("KMOVW SI, K1")
	emit(p.tail, "VMOVUPS.Z %s, K1, %s", "VMOVUPS %s, K1, %s")
	s.label("done")
	s.end()
}

// wideInstructions has those that differ from x86Instructions. A constant in memory is repeated by elements, so the bitwise ones
// need the element type too.
var wideInstructions = map[operation]string{
	opRound: "VRNDSCALEP? $0,", opAnd: "VANDP?", opAndNot: "VANDNP?", opOr: "VORP?", opXor: "VXORP?",
}

// step keeps conditions in vectors, as AVX2 does, and moves them through K2.
func (s wideX86) step(st *step) {
	to := s.operand(st)
	var from []string
	for _, in := range st.inputs {
		from = append(from, s.operand(in))
	}
	if i := x86Machine.overwrites(st.value); i >= 0 && from[i] != to {
		s.op("VMOVAPS %s, %s", from[i], to)
	}

	instruction, isOwn := wideInstructions[st.op]
	if !isOwn {
		instruction = x86Instructions[st.op]
	}
	emit := func(instruction string, operands ...string) {
		if name, number, _ := strings.Cut(instruction, " "); slices.ContainsFunc(st.inputs, func(in *step) bool { return in.register == inMemory }) {
			instruction = strings.TrimSpace(name + ".BCST " + number)
		}
		s.op("%s %s", instruction, strings.Join(operands, ", "))
	}

	switch {
	case st.op == opConstant:
		s.op("VBROADCASTS? %s, %s", s.constant(st.value), to)
	case st.op == opScalar:
		s.op("VBROADCASTS? %d(AX), %s", st.index*s.size, to)
	case st.op == opShiftLeft:
		s.op("VPSLL# $%d, %s, %s", st.shift, from[0], to)
	case st.op == opShiftRight:
		s.op("VPSRL# $%d, %s, %s", st.shift, from[0], to)
	case addsConstant(st.value):
		emit("VFMADD213P?", from[2], from[1], to)
	case st.op == opFusedMulAdd:
		emit("VFMADD231P?", from[1], from[0], to)
	case st.op == opEqual || st.op == opGreater || st.op == opAtLeast:
		emit(instruction, from[1], from[0], "K2")
		s.op("VPMOVM2# K2, %s", to)
	case st.op == opChoose:
		s.op("VPMOV#2M %s, K2", from[2])
		emit("VBLENDMP?", from[1], from[0], "K2", to)
	default:
		slices.Reverse(from)
		emit(instruction, append(from, to)...)
	}
}

func (s wideX86) operand(st *step) string {
	if st.register == inMemory {
		return s.constant(st.value)
	}
	return fmt.Sprint("Z", st.register)
}

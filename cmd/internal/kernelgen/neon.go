package main

import (
	"fmt"
	"strings"
)

// A neon emits code for arm64. It uses only the instructions of ARMv8.0, which every such processor has.
//
// The notation is that of Go's assembler, with the result last. Fn and Vn are the same register: loads and stores use
// the first name. Go reserves R18 and the general registers from R27 on.
type neon struct{ *source }

func newNEON() neon { return neon{&source{goarch: "arm64", vectorBytes: 16}} }

// op emits an instruction. In it, ? stands for the letter of the element type, and # for a whole vector of that type:
// S4 or D2.
func (s neon) op(text string, args ...any) {
	arrangement := fmt.Sprint(s.letter, s.lanes())
	text = strings.NewReplacer("?", s.letter, "#", arrangement).Replace(fmt.Sprintf(text, args...))
	if word, ok := encode(text); ok {
		text = fmt.Sprintf("WORD $%#08x // %s", word, text)
	}
	s.instruction(text)
}

// compute emits an instruction that sets the vector to to x op y.
func (s neon) compute(mnemonic string, to, x, y int) {
	s.op("%s V%d.#, V%d.#, V%d.#", mnemonic, y, x, to)
}

// computeBits is compute for instructions that do not distinguish lanes.
func (s neon) computeBits(mnemonic string, to, x, y int) {
	s.op("%s V%d.B16, V%d.B16, V%d.B16", mnemonic, y, x, to)
}

// zero clears n vectors from the register first on.
func (s neon) zero(first, n int) {
	for v := range n {
		s.op("VMOVI $0, V%d.B16", first+v)
	}
}

// loadVectors fills n registers from first on with consecutive vectors.
func (s neon) loadVectors(address string, first, n int) {
	for v := 0; v+1 < n; v += 2 {
		s.op("FLDPQ %d(%s), (F%d, F%d)", 16*v, address, first+v, first+v+1)
	}
	if n%2 == 1 {
		s.op("FMOVQ %d(%s), F%d", 16*(n-1), address, first+n-1)
	}
}

func (s neon) storeVectors(address string, first, n int) {
	for v := 0; v+1 < n; v += 2 {
		s.op("FSTPQ (F%d, F%d), %d(%s)", first+v, first+v+1, 16*v, address)
	}
	if n%2 == 1 {
		s.op("FMOVQ F%d, %d(%s)", first+n-1, 16*(n-1), address)
	}
}

// broadcast fills all lanes of a register with the element at a memory operand.
func (s neon) broadcast(operand string, to int) {
	s.op("FMOV? %s, F%d", operand, to)
	s.op("VDUP V%d.?[0], V%[1]d.#", to)
}

// loadConstant overwrites R26.
func (s neon) loadConstant(c *value, to int) {
	s.op("MOVD $constants<>+%d(SB), R26", s.constantOffset(c))
	s.op("FMOVQ (R26), F%d", to)
}

func (s neon) load(argument, register string) { s.op("MOVD %s, %s", s.arg(argument), register) }

// loadBytes loads a number of elements, and converts it to bytes.
func (s neon) loadBytes(operand, register string) {
	s.op("MOVD %s, %s", operand, register)
	s.op("LSL $%d, %s", s.sizeShift(), register)
}

// pointTo loads the address of the data of an argument.
func (s neon) pointTo(argument, register string) {
	if operand, isPointer := s.data(argument); isPointer {
		s.op("MOVD %s, %s", operand, register)
	} else {
		s.op("MOVD $%s, %s", operand, register)
	}
}

// countDown emits a loop that runs at least once, and subtracts step from a register until that is 0.
func (s neon) countDown(label, counter string, step int, body func()) {
	s.label(label)
	body()
	s.op("SUBS $%d, %s", step, counter)
	s.op("BNE %s", label)
}

// whileAtLeast emits a loop that subtracts step from a register, and leaves the remainder in it.
func (s neon) whileAtLeast(label, counter string, step int, body func()) {
	s.op("SUBS $%d, %s", step, counter)
	s.op("BLT %sDone", label)

	s.label(label)
	body()
	s.op("SUBS $%d, %s", step, counter)
	s.op("BGE %s", label)

	s.label(label + "Done")
	s.op("ADD $%d, %s", step, counter)
}

// streaming emits nothing. ARM's processors notice by themselves when whole lines of the cache are overwritten.
func (neon) streaming() string { return "nil" }

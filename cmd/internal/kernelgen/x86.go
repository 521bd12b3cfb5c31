package main

import (
	"fmt"
	"strings"
)

// An x86 emits code for amd64. All but the tiles of the matrix product use only AVX2 and FMA; see also x86_wide.go.
type x86 struct{ *source }

func newX86() x86 { return x86{&source{goarch: "amd64", vectorBytes: 32}} }

// op emits an instruction. In its name, ? stands for the letter of the element type, and # for that of integers of
// the same size.
func (s x86) op(text string, args ...any) {
	integer := map[precision]string{single: "D", double: "Q"}[s.precision]
	s.instruction(strings.NewReplacer("?", s.letter, "#", integer).Replace(fmt.Sprintf(text, args...)))
}

func (s x86) end() {
	s.op("VZEROUPPER")
	s.op("RET")
}

// repeat ends a loop that counts a register down to 0.
func (s x86) repeat(label, counter string) {
	s.op("DECQ %s", counter)
	s.op("JNZ %s", label)
}

func (s x86) load(argument, register string) { s.op("MOVQ %s, %s", s.arg(argument), register) }

// loadBytes loads a number of elements, and converts it to bytes.
func (s x86) loadBytes(operand, register string) {
	s.op("MOVQ %s, %s", operand, register)
	s.op("SHLQ $%d, %s", s.sizeShift(), register)
}

// pointTo loads the address of the data of an argument.
func (s x86) pointTo(argument, register string) {
	if operand, isPointer := s.data(argument); isPointer {
		s.op("MOVQ %s, %s", operand, register)
	} else {
		s.op("LEAQ %s, %s", operand, register)
	}
}

// constant returns a memory operand.
func (s x86) constant(c *value) string { return fmt.Sprintf("constants<>+%d(SB)", s.constantOffset(c)) }

// maskOf points a register to as many bytes of ones as the register length says. Zeros follow them.
func (s x86) maskOf(length, register string) {
	s.usesMasks = true
	s.op("LEAQ masks<>+%d(SB), %s", maskBytes, register)
	s.op("SUBQ %s, %s", length, register)
}

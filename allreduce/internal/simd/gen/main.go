// Gen generates ../kernels_amd64.s with avo: the kernels of package simd, each for AVX2 and
// for AVX-512. go generate runs it. This file has the helpers for registers and loops; a
// "vector" here is a SIMD register.
//
// Every kernel takes a count n of elements that is a multiple of one vector (or whole blocks);
// package simd processes the tail of a slice in Go. The loops are unrolled, to keep several
// loads in flight. No fused multiply-add is used, because the Go versions round twice.
package main

import (
	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	. "github.com/mmcloughlin/avo/reg"
)

// A level is an instruction set, with its vector width in bytes: 32 for AVX2, 64 for AVX-512.
type level struct {
	name  string
	width int
}

var levels = []level{{"AVX2", 32}, {"AVX512", 64}}

func main() {
	ConstraintExpr("!noasm")
	for _, l := range levels {
		for _, e := range elements {
			arithmetic(l, e)
		}
		conversions(l)
		quantisation(l)
		powers(l)
		fromPowers(l)
		signs(l)
		fromSigns(l)
		stream(l)
	}
	for _, l := range levels {
		squares(l, elements[0])
		squares(l, elements[1])
	}
	Generate()
}

func (l level) wide() bool { return l.width == 64 }

func (l level) vector() VecVirtual {
	if l.wide() {
		return ZMM()
	}
	return YMM()
}

func (l level) vectors(n int) []VecVirtual {
	v := make([]VecVirtual, n)
	for i := range v {
		v[i] = l.vector()
	}
	return v
}

// half returns the lower half of a vector.
func (l level) half(v VecVirtual) Register {
	if l.wide() {
		return v.AsY()
	}
	return v.AsX()
}

func (l level) xor(a, b, dst Op) {
	if l.wide() {
		VPXORD(a, b, dst)
	} else {
		VPXOR(a, b, dst)
	}
}

func (l level) and(a, b, dst Op) {
	if l.wide() {
		VPANDD(a, b, dst)
	} else {
		VPAND(a, b, dst)
	}
}

func (l level) or(a, b, dst Op) {
	if l.wide() {
		VPORD(a, b, dst)
	} else {
		VPOR(a, b, dst)
	}
}

// constant returns a vector whose 32-bit elements are all c.
func (l level) constant(c uint32) VecVirtual {
	v, x, g := l.vector(), XMM(), GP32()
	MOVL(U32(c), g)
	VMOVD(g, x)
	VPBROADCASTD(x, v)
	return v
}

var tables = make(map[string]Mem)

// table returns the address of a read-only array of 32-bit elements.
func table(name string, elements ...uint32) Mem {
	m, ok := tables[name]
	if !ok {
		m = GLOBL(name, RODATA|NOPTR)
		for k, e := range elements {
			DATA(4*k, U32(e))
		}
		tables[name] = m
	}
	return m
}

// parameter returns the address of a parameter on the stack.
func parameter(name string) Op {
	c, err := Param(name).Resolve()
	if err != nil {
		panic(err)
	}
	return c.Addr
}

func pointer(name string) Register { return Load(Param(name), GP64()) }

// at returns the address of the k-th vector after element i of p. An element has size
// bytes, and a vector takes width bytes in memory.
func at(p, i Register, size, k, width int) Mem {
	return Mem{Base: p, Index: i, Scale: uint8(size), Disp: k * width}
}

// labels counts the labels, to make their names unique.
var labels int

// loop emits a loop over n elements that is unrolled to many vectors, and then one over single
// vectors for the rest. A vector has lanes elements, and i is the element index.
func loop(n Register, lanes, many int, body func(i Register, vectors int)) {
	i, end := GP64(), GP64()
	XORQ(i, i)
	if many > 1 {
		MOVQ(n, end)
		ANDQ(I32(-lanes*many), end)
		forRange(i, end, lanes*many, func() { body(i, many) })
	}
	forRange(i, n, lanes, func() { body(i, 1) })
}

// forRange emits a loop that runs body while i < end, adding step to i.
func forRange(i, end Register, step int, body func()) {
	top, done := label("loop"), label("done")
	CMPQ(i, end)
	JGE(LabelRef(done))
	Label(top)
	body()
	ADDQ(U32(uint32(step)), i)
	CMPQ(i, end)
	JLT(LabelRef(top))
	Label(done)
}

func label(name string) string {
	labels++
	return name + string(rune('A'+labels/26%26)) + string(rune('A'+labels%26))
}

func done() {
	VZEROUPPER()
	RET()
}

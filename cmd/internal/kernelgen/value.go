package main

// A value is a formula that is computed in each lane of a vector. Every operation on floats rounds once, as IEEE 754
// defines it, so a formula yields the same numbers with all instruction sets.
//
// Equal formulas are the same pointer, and a loop computes each of them once.
type value struct {
	op       operation
	operands [3]*value // unused ones are nil

	array string // for opElement and opStore: the name of an argument
	index int    // for opScalar
	shift int    // for opShiftLeft and opShiftRight
	bits  uint64 // for opConstant: 8 bytes of the vector
}

type operation int

const (
	opElement operation = iota
	opScalar
	opConstant
	opStore

	opAdd
	opSub
	opMul
	opDiv
	opFusedMulAdd
	opSqrt
	opRound
	opMin
	opMax

	opEqual
	opGreater
	opAtLeast
	opChoose

	opAnd
	opAndNot
	opOr
	opXor
	opAddBits
	opShiftLeft
	opShiftRight
)

var values = map[value]*value{}

func intern(v value) *value {
	if values[v] == nil {
		values[v] = &v
	}
	return values[v]
}

func apply(op operation, operands ...*value) *value {
	v := value{op: op}
	copy(v.operands[:], operands)
	return intern(v)
}

// isInvariant reports whether v is the same in all iterations of a loop.
func (v *value) isInvariant() bool {
	for _, operand := range v.operands {
		if operand != nil && !operand.isInvariant() {
			return false
		}
	}
	return v.op != opElement
}

// depth is the length of the longest chain of operations that ends with v.
func (v *value) depth() int {
	if v == nil {
		return 0
	}
	return 1 + max(v.operands[0].depth(), v.operands[1].depth(), v.operands[2].depth())
}

// element is the current element of an argument, before the loop stores into it.
func element(array string) *value { return intern(value{op: opElement, array: array}) }

// store writes x to the current element of an argument.
func store(array string, x *value) *value {
	return intern(value{op: opStore, array: array, operands: [3]*value{x}})
}

// scalar is one of the numbers in the argument that loop.scalars names.
func scalar(index int) *value { return intern(value{op: opScalar, index: index}) }

func (p precision) number(x float64) *value { return p.bits(p.bitsOf(x)) }

func (p precision) bits(pattern uint64) *value {
	if p == single {
		pattern |= pattern << 32
	}
	return intern(value{op: opConstant, bits: pattern})
}

// Where the order of two operands is free, put a constant second: x86 can then read it from memory.

func add(x, y *value) *value { return apply(opAdd, x, y) }
func sub(x, y *value) *value { return apply(opSub, x, y) }
func mul(x, y *value) *value { return apply(opMul, x, y) }
func div(x, y *value) *value { return apply(opDiv, x, y) }
func sqrt(x *value) *value   { return apply(opSqrt, x) }

// fusedMulAdd is x·y + z, rounded once.
func fusedMulAdd(x, y, z *value) *value { return apply(opFusedMulAdd, x, y, z) }

// round is the nearest whole number, or the even one of two.
func round(x *value) *value { return apply(opRound, x) }

// limitAbove and limitBelow are the minimum and the maximum. They keep a NaN in x; x86 does that only for the second
// operand. If both are zeros, the sign of the result depends on the instruction set.
func limitAbove(x, most *value) *value  { return apply(opMin, most, x) }
func limitBelow(x, least *value) *value { return apply(opMax, least, x) }

// A comparison is a mask: all bits of a lane are set where it holds. None holds for NaN.

func equal(x, y *value) *value   { return apply(opEqual, x, y) }
func greater(x, y *value) *value { return apply(opGreater, x, y) }
func atLeast(x, y *value) *value { return apply(opAtLeast, x, y) }
func less(x, y *value) *value    { return greater(y, x) }
func atMost(x, y *value) *value  { return atLeast(y, x) }

func choose(mask, then, otherwise *value) *value { return apply(opChoose, otherwise, then, mask) }
func onlyWhere(mask, x *value) *value            { return and(mask, x) }
func zeroWhere(mask, x *value) *value            { return apply(opAndNot, mask, x) }

// These operations take the bits of a lane as an unsigned integer.

func and(x, y *value) *value     { return apply(opAnd, x, y) }
func or(x, y *value) *value      { return apply(opOr, x, y) }
func addBits(x, y *value) *value { return apply(opAddBits, x, y) }

func shiftLeft(x *value, by int) *value {
	return intern(value{op: opShiftLeft, operands: [3]*value{x}, shift: by})
}

func shiftRight(x *value, by int) *value {
	return intern(value{op: opShiftRight, operands: [3]*value{x}, shift: by})
}

func (p precision) abs(x *value) *value { return and(x, p.bits(p.signBit()-1)) }
func (p precision) neg(x *value) *value { return apply(opXor, x, p.bits(p.signBit())) }

// withSignOf gives the sign of x to a magnitude.
func (p precision) withSignOf(x, magnitude *value) *value {
	return or(and(x, p.bits(p.signBit())), magnitude)
}

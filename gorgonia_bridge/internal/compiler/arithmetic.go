package compiler

import (
	"math"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Gorgonia's elementwise operators and functions, and its broadcasts.

// Binary operators, as Gorgonia numbers them.
const (
	plus uint64 = iota
	minus
	times
	divide
	power
	less
	greater
	atMost
	atLeast
	equal
)

// An operator has the loops of a binary operator. Those that it lacks are nil.
type operator[T float] struct {
	onTensors func(dst, x, y []T)

	// withNumber has the loops for a number as the left operand, and as the right one.
	withNumber [2]func(dst, x []T, number T)
}

// operatorOf returns the loops of an elemBinOp. isInPlace tells whether Gorgonia would overwrite one of its operands.
func (l loops[T]) operatorOf(op gorgonia.Op, isInPlace bool) operator[T] {
	type withNumber = [2]func(dst, x []T, number T)

	switch kind, _ := tensorOperator(op); kind {
	case plus:
		return operator[T]{l.Add, withNumber{l.Shift, l.Shift}}
	case minus:
		return operator[T]{l.Sub, withNumber{l.SubFrom, func(dst, x []T, number T) { l.Shift(dst, x, -number) }}}
	case times:
		return operator[T]{l.Mul, withNumber{l.Scale, l.Scale}}
	case divide:
		// Gorgonia has two loops that divide by a tensor, and they treat 0 differently. A solver can clip an
		// infinity but not a NaN, so the choice matters.
		f := l.DivOrInf
		if isInPlace {
			f = l.Div
		}
		return operator[T]{f, withNumber{l.withLeftNumber(f), l.DivBy}}
	case power:
		return operator[T]{l.Power, withNumber{l.withLeftNumber(l.Power), l.Raise}}

	// A comparison that yields bools has no fast version, since its result is no float.
	case less:
		return operator[T]{withNumber: withNumber{l.Above, l.Below}}
	case greater:
		return operator[T]{withNumber: withNumber{l.Below, l.Above}}
	case atMost:
		return operator[T]{withNumber: withNumber{l.AtLeast, l.AtMost}}
	case atLeast:
		return operator[T]{withNumber: withNumber{l.AtMost, l.AtLeast}}
	case equal:
		return operator[T]{onTensors: l.Equal}
	}
	return operator[T]{}
}

// withLeftNumber returns a loop that applies f to a number and each element.
func (l loops[T]) withLeftNumber(f func(dst, x, y []T)) func(dst, x []T, number T) {
	f = swapped(f)
	return func(dst, x []T, number T) { l.WithScalar(f, dst, x, number) }
}

func swapped[T float](f func(dst, x, y []T)) func(dst, x, y []T) {
	return func(dst, x, y []T) { f(dst, y, x) }
}

// binaryOp applies an operator to two tensors, or to a tensor and a scalar.
func (l loops[T]) binaryOp(in *instruction) *partition {
	f := l.operatorOf(in.op, in.request.WasInPlace)
	operands, n := unexported.Operands(in.node), lengthOf(in.node)
	if f.onTensors != nil && operands[0].Shape().Eq(operands[1].Shape()) && lengthOf(operands[0]) == n {
		return partitioned(n, n*kernels.ElementCost, func(b *block[T]) { f.onTensors(b.dst, b.in[0], b.in[1]) }, cut(n), cut(n))
	}

	for side, withNumber := range f.withNumber {
		if withNumber != nil && operands[side].IsScalar() {
			run := func(b *block[T]) { withNumber(b.dst, b.in[1-side], b.in[side][0]) }
			return partitioned(n, n*kernels.ElementCost, run, onSide(side, whole(1), cut(n))...)
		}
	}
	return nil
}

// onSide returns the two operands of an operator, of which one has the given index.
func onSide(side int, one, other operandUse) []operandUse {
	if side == 0 {
		return []operandUse{one, other}
	}
	return []operandUse{other, one}
}

// otherBinaryOp has Gorgonia's op write to the output, for operators and shapes that have no loop here.
func otherBinaryOp(s *fastOp, in []gorgonia.Value) gorgonia.Value {
	v, err := s.Op.(gorgonia.UsePreallocDoer).UsePreallocDo(s.output(), in...)
	if err != nil || !s.fits(v.(*tensor.Dense)) {
		return nil
	}
	return v
}

// function applies the unary function that Gorgonia knows by this name, if there is a loop for it.
func (l loops[T]) function(name string, n int) *partition {
	f := l.Functions[name]
	if f == nil {
		return nil
	}
	return partitioned(n, n*kernels.ElementCost, func(b *block[T]) { f(b.dst, b.in[0]) }, cut(n))
}

// broadcast applies an operator without expanding the smaller operand to the full size.
func (l loops[T]) broadcast(in *instruction, c broadcast) *partition {
	f := l.operatorOf(in.op, in.request.WasInPlace)
	if c.Outer == 1 && c.Inner >= kernels.LongRun {
		return l.broadcastToRows(in, c, f.withNumber[c.side])
	}

	apply := f.onTensors
	if c.side == 0 {
		apply = swapped(apply)
	}

	// The pattern is the smaller operand, spread over the length of a block of the ChannelLayout.
	var pattern []T
	isSpread := c.Block() > c.Size
	begin := func(_ *fastOp, b *block[T]) {
		if pattern == nil {
			pattern = make([]T, c.Block())
		}
		kernels.Spread(c.ChannelLayout, pattern, b.in[c.side])
	}
	run := func(b *block[T]) {
		if isSpread {
			kernels.WithBlock(apply, b.dst, b.in[1-c.side], pattern)
		} else {
			kernels.WithBlock(apply, b.dst, b.in[1-c.side], b.in[c.side])
		}
	}

	n := lengthOf(in.node)
	p := partitioned(c.Outer, n*kernels.ElementCost, run, onSide(c.side, whole(c.Size), cut(n))...)
	if isSpread {
		p.loop.(*partLoop[T]).begin = begin
	}
	return p
}

// broadcastToRows is for a smaller operand that has a number for each row.
func (l loops[T]) broadcastToRows(in *instruction, c broadcast, withNumber func(dst, x []T, number T)) *partition {
	// The divisors are a tensor to Gorgonia; see operatorOf.
	zeroYieldsInf := isTensorOp(in.op, divide) && c.side == 1 && !in.request.WasInPlace

	run := func(b *block[T]) {
		for i, number := range b.in[c.side] {
			row := b.dst[i*c.Inner:][:c.Inner]
			if number == 0 && zeroYieldsInf {
				kernels.Fill(row, T(math.Inf(1)))
			} else {
				withNumber(row, b.in[1-c.side][i*c.Inner:][:c.Inner], number)
			}
		}
	}

	n := lengthOf(in.node)
	return partitioned(c.Size, n*kernels.ElementCost, run, onSide(c.side, cut(c.Size), cut(n))...)
}

func scalar[T float](x T) gorgonia.Value {
	if v, ok := any(x).(float32); ok {
		return gorgonia.NewF32(v)
	}
	return gorgonia.NewF64(float64(x))
}

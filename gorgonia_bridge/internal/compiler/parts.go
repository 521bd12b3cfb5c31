package compiler

import (
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
)

// Many ops can be cut into equal parts that do not depend on each other: the elements of a sum of two tensors, the rows of
// a softmax, the matrices of a batch of products. Such an op has one loop, which computes any number of consecutive parts.
// By itself the op runs that loop once, for all parts. In a chain (chain.go) it runs it for a few parts at a time.

// A partition describes how an op is cut.
type partition struct {
	parts    int
	operands []operandUse

	// sumsParts is set if the result is not cut, but is the sum of what the parts yield.
	sumsParts bool

	// isIrreplaceable is set if Gorgonia's op cannot take the place of the loop. That then also gets tensors that have a mask.
	isIrreplaceable bool

	// cost is that of all parts; see kernels.ParallelFor.
	cost int

	// loop is a *partLoop of the op's element type.
	loop interface {
		compute(s *fastOp, in []gorgonia.Value) gorgonia.Value
	}
}

// An operandUse describes one operand of an op.
type operandUse struct {
	length int
	// isWhole is set if each part needs the whole operand. Otherwise that is cut as the op is.
	isWhole bool
}

func cut(length int) operandUse   { return operandUse{length: length} }
func whole(length int) operandUse { return operandUse{length: length, isWhole: true} }

// A block is some consecutive parts of an op.
type block[T float] struct {
	// dst is their piece of the result. It may have the memory of an operand only if the op is a binary operator. If the op
	// sums its parts, dst is a whole result, to which the loop adds.
	dst []T
	// offset is the index of dst in the result.
	offset int

	in [3][]T
}

// A partLoop has the code of a partition.
type partLoop[T float] struct {
	// run may be called on several threads at once.
	run func(b *block[T])

	// begin, if not nil, is called once in each pass, before run. It may look at the operands that are whole.
	begin func(s *fastOp, b *block[T])

	// all is the block of all parts, and numbers has those of its operands that are scalars.
	all     block[T]
	numbers [3]T
}

// partitioned returns the partition of an op that needs nothing but a loop.
func partitioned[T float](parts, cost int, run func(b *block[T]), operands ...operandUse) *partition {
	return &partition{parts: parts, cost: cost, operands: operands, loop: &partLoop[T]{run: run}}
}

// compute is the compute function of an op with a partition.
func (p *partLoop[T]) compute(s *fastOp, in []gorgonia.Value) gorgonia.Value {
	b := &p.all
	for i, use := range s.partition.operands {
		b.in[i] = elementsOrNumber(in[i], p.numbers[i:][:1])
		if d, isDense := in[i].(*tensor.Dense); isDense && b.in[i] == nil && s.partition.isIrreplaceable {
			b.in[i] = engine.Contiguous[T](d)
		}
		if len(b.in[i]) != use.length {
			b.release()
			return nil
		}
	}

	to := s.output()
	b.dst = engine.Data[T](to)
	if s.partition.sumsParts {
		clear(b.dst)
	}
	if p.begin != nil {
		p.begin(s, b)
	}
	p.run(b)
	b.release()
	return to
}

// release drops the references to tensors. They may be the caller's, and then become garbage.
func (b *block[T]) release() { *b = block[T]{} }

// elementsOrNumber is elements, except that it also accepts a scalar, which it copies to room.
func elementsOrNumber[T float](v gorgonia.Value, room []T) []T {
	if x := engine.Elements[T](v); x != nil {
		return x
	}

	x, isScalar := engine.ScalarOf[T](v)
	if !isScalar {
		return nil
	}
	room[0] = x
	return room
}

// lengthOf returns the number of elements of a node, which is 1 for a scalar.
func lengthOf(n *gorgonia.Node) int { return n.Shape().TotalSize() }

// An axisLayout views a flat tensor as outer × length × inner elements, where length is that of some consecutive axes.
type axisLayout struct{ outer, length, inner int }

// layoutOf returns the layout of the axes from first to next-1.
func layoutOf(shape tensor.Shape, first, next int) axisLayout {
	return axisLayout{shape[:first].TotalSize(), shape[first:next].TotalSize(), shape[next:].TotalSize()}
}

func (a axisLayout) size() int { return a.outer * a.length * a.inner }

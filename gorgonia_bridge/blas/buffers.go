package blas

import (
	"cmp"
	"slices"

	"gorgonia.org/tensor"
)

// Memory for the results that the user cannot reach. Such a result is local if only the members of one chain use it: it then
// exists one block at a time. Any other shares its memory with those that are needed at other times of the pass.
//
// All results that the user can reach keep memory of their own, and end a pass with the values that Gorgonia leaves there.

// A buffer is the memory of a result, and of all that overwrite or reshape it.
type buffer struct {
	// occupants are the instructions that yield it, in their order.
	occupants []*instruction

	// isHidden is set if the user can reach none of them, and only ops of this package read them.
	isHidden bool
	// chain is not nil if all occupants and their readers are members of it.
	chain *chainPlan

	// It is needed from the first of these places in the program to the second. A chain needs its buffers all the time.
	from, to int
}

// placeBuffers finds the results that are local, and gives the other hidden ones their memory.
func (t *tape) placeBuffers() {
	var pool []*slab
	for _, b := range t.buffers() {
		for _, in := range b.occupants {
			in.isHidden = b.isHidden
			in.fast.isLocal = b.isHidden && b.chain != nil && b.occupants[0].yieldsParts()
		}

		switch first := b.occupants[0]; {
		case b.isHidden && !first.fast.isLocal:
			pool = assignSlab(pool, b)
		case !b.isHidden && first.sharedRegister() < 0:
			t.noteOwnMemory(b)
		}
	}
}

// noteOwnMemory prepares a buffer for the passes in which it gets new memory.
func (t *tape) noteOwnMemory(b *buffer) {
	owner := b.occupants[0].fast
	t.reuse.garbage.results += owner.shape.TotalSize() * int(owner.dtype.Size())

	for _, in := range b.occupants[1:] {
		if in.fast.over >= 0 {
			owner.overwriters = append(owner.overwriters, valueField(in.node))
		}
	}
}

// buffers returns those of all fastOps, by the time from which they are needed.
func (t *tape) buffers() (all []*buffer) {
	byRegister := make(map[int]*buffer)
	from, to := 0, -1
	for i := range t.program {
		in := &t.program[i]
		if in.removed || in.kind == "alloc" {
			continue
		}
		if i > to {
			from, to = i, i
			if in.chain != nil {
				to += len(in.chain.members) - 1
			}
		}

		for _, r := range in.reads {
			if b := byRegister[r]; b != nil {
				b.isHidden = b.isHidden && in.fast != nil
				b.extendTo(to, in.chain)
			}
		}
		if in.fast == nil {
			continue
		}

		b, isShared := byRegister[in.sharedRegister()]
		if !isShared {
			// A BLAS that defers its work reads its operands at a later time.
			isOwn := in.sharedRegister() < 0 && in.fast.sparse == nil && lengthOf(in.node) > 1 && !t.batches
			b = &buffer{isHidden: isOwn, chain: in.chain, from: from, to: to}
			all = append(all, b)
		}
		b.occupants = append(b.occupants, in)
		b.isHidden = b.isHidden && t.isUnreachable(in)
		byRegister[in.write] = b
	}
	return all
}

func (b *buffer) extendTo(end int, chain *chainPlan) {
	b.to = end
	if b.chain != chain {
		b.chain = nil
	}
}

// sharedRegister returns the register of the operand whose memory the result of a fastOp has, or -1.
func (in *instruction) sharedRegister() int {
	switch {
	case in.fast.over >= 0:
		return in.reads[in.fast.over]
	case typeName(in.op) == "reshapeOp":
		return in.reads[0]
	}
	return -1
}

// A slab is memory that buffers use in turn.
type slab struct {
	memory *tensor.Dense
	// until is the last place in the program at which it is in use.
	until int
}

// assignSlab gives a buffer the smallest slab that is free and large enough, or else adds one to the pool. Among equal slabs it
// takes the one that was used last, which may still be in the cache.
func assignSlab(pool []*slab, b *buffer) []*slab {
	op := b.occupants[0].fast
	length := op.shape.TotalSize()

	free := slices.DeleteFunc(slices.Clone(pool), func(s *slab) bool {
		return s.until >= b.from || s.memory.Dtype() != op.dtype || s.memory.Size() < length
	})
	if len(free) == 0 {
		free = []*slab{{memory: tensor.New(tensor.Of(op.dtype), tensor.WithShape(length))}}
		pool = append(pool, free[0])
	}
	best := slices.MinFunc(free, func(x, y *slab) int {
		return cmp.Or(x.memory.Size()-y.memory.Size(), y.until-x.until)
	})

	best.until = b.to
	if op.dtype == tensor.Float32 {
		op.shared = viewOf(data[float32](best.memory), op.shape)
	} else {
		op.shared = viewOf(data[float64](best.memory), op.shape)
	}
	return pool
}

func viewOf[T float](memory []T, shape tensor.Shape) *tensor.Dense {
	return tensor.New(tensor.WithShape(shape.Clone()...), tensor.WithBacking(memory[:shape.TotalSize()]))
}

package compiler

import (
	"cmp"
	"slices"

	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Memory for the results that nobody takes. Such a result is local if only the members of one chain use it: it then
// exists one block at a time. Any other shares its memory with those that are needed at other times of the pass.
//
// A result that is taken has memory of its own, unless it is written to its home.

// A buffer is the memory of a result, and of all that overwrite or reshape it.
type buffer struct {
	// occupants are the instructions that yield it, in their order.
	occupants []*instruction

	// isHidden is set if none of them is taken, and only ops of this package read them.
	isHidden bool
	// chain is not nil if all occupants and their readers are members of it.
	chain *chainPlan

	// It is needed from the first of these places in the program to the second. A chain needs its buffers all the time.
	from, to int
}

// placeBuffers finds the results that are local, and gives the other hidden ones their memory.
func (t *tape) placeBuffers() {
	pool := slabPool{due: make(map[int][]*slab)}
	for _, b := range t.buffers() {
		for _, in := range b.occupants {
			in.isHidden = b.isHidden
			in.fast.isLocal = b.isHidden && b.chain != nil && b.occupants[0].yieldsParts()
		}

		switch first := b.occupants[0]; {
		case b.isHidden && !first.fast.isLocal:
			pool.assign(b)
		case !b.isHidden && first.sharedRegister() < 0:
			t.ownBytes += first.fast.shape.TotalSize() * int(first.fast.dtype.Size())
		}
	}
	t.sharedBytes = pool.bytes
}

// buffers returns those of all fastOps, by the time from which they are needed.
func (t *tape) buffers() (all []*buffer) {
	byRegister := make(map[int]*buffer)
	from, to := 0, -1
	for i := range t.program {
		in := &t.program[i]
		if in.removed {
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
		b.isHidden = b.isHidden && !in.isTaken()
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
	case unexported.Kind(in.op) == "reshapeOp":
		return in.reads[0]
	}
	return -1
}

// A slabPool has the memory that buffers use in turn. They must come in the order of the time from which they are needed.
type slabPool struct {
	// kinds is sorted by type and length.
	kinds []*slabKind
	// due has the slabs that are in use, by the last place in the program at which they are. Those before now are free again.
	due map[int][]*slab
	now int
	// bytes is the size of all slabs.
	bytes int
}

// A slabKind has the free slabs of one type and length. The last one was used last, and may still be in the cache.
type slabKind struct {
	elementBytes, length int
	free                 []*slab
}

type slab struct {
	memory *tensor.Dense
	kind   *slabKind
}

// mostExcess bounds how many times as long as its buffer a slab may be. A small buffer can be needed for most of a pass.
const mostExcess = 4

// assign gives a buffer the smallest slab that is free and large enough, or else a new one.
func (p *slabPool) assign(b *buffer) {
	for ; p.now < b.from; p.now++ {
		for _, s := range p.due[p.now] {
			s.kind.free = append(s.kind.free, s)
		}
	}

	op := b.occupants[0].fast
	s := p.take(op.dtype, op.shape.TotalSize())
	p.due[b.to] = append(p.due[b.to], s)
	if op.dtype == tensor.Float32 {
		op.shared = viewOf(engine.Data[float32](s.memory), op.shape)
	} else {
		op.shared = viewOf(engine.Data[float64](s.memory), op.shape)
	}
}

func (p *slabPool) take(dt tensor.Dtype, length int) *slab {
	wanted := &slabKind{elementBytes: int(dt.Size()), length: length}
	at, isKnown := slices.BinarySearchFunc(p.kinds, wanted, func(x, y *slabKind) int {
		return cmp.Or(x.elementBytes-y.elementBytes, x.length-y.length)
	})
	if !isKnown {
		p.kinds = slices.Insert(p.kinds, at, wanted)
	}

	for _, kind := range p.kinds[at:] {
		if kind.elementBytes != wanted.elementBytes || kind.length > mostExcess*length {
			break
		}
		if last := len(kind.free) - 1; last >= 0 {
			s := kind.free[last]
			kind.free = kind.free[:last]
			return s
		}
	}
	p.bytes += length * wanted.elementBytes
	return &slab{tensor.New(tensor.Of(dt), tensor.WithShape(length)), p.kinds[at]}
}

func viewOf[T float](memory []T, shape tensor.Shape) *tensor.Dense {
	return tensor.New(tensor.WithShape(shape.Clone()...), tensor.WithBacking(memory[:shape.TotalSize()]))
}

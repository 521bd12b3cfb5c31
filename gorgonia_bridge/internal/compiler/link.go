package compiler

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// From the plan of a chain (schedule.go) to its stages and slots (chain.go).

const (
	// mostTasks bounds the memory for the sums of the tasks.
	mostTasks = 64

	// A piece that is streamed must have whole lines, and must still be in the cache when it is copied.
	leastStreamed = 4 * kernels.LineBytes
	mostStreamed  = 128 << 10
)

// linkChains builds the planned chains, and gives their members their links.
func (t *tape) linkChains(registers []gorgonia.Value, stores *storeTrial) {
	for i := range t.program {
		plan := t.program[i].chain
		if plan == nil || plan.members[0] != &t.program[i] {
			continue
		}

		readSoon := t.readSoon(i + len(plan.members))
		if plan.members[0].fast.dtype == tensor.Float32 {
			linkChain(loops32.Loops, plan, readSoon, registers, stores)
		} else {
			linkChain(loops64.Loops, plan, readSoon, registers, stores)
		}
	}

	if t.ownBytes > blocking.Current.LargePass {
		*stores = storeTrial{isStreaming: true, isOpen: true}
	}
}

// readSoon returns the registers that are read from a place in the program on, while earlier results are still in the cache.
func (t *tape) readSoon(from int) map[int]bool {
	isRead := make(map[int]bool)
	written := 0
	for i := from; i < len(t.program) && written < blocking.Current.Soon; i++ {
		in := &t.program[i]
		if in.removed {
			continue
		}

		for _, r := range in.reads {
			isRead[r] = true
		}
		if in.fast != nil && in.sharedRegister() < 0 {
			written += lengthOf(in.node) * int(in.fast.dtype.Size())
		}
	}
	return isRead
}

// A chainBuilder adds the members to a chain.
type chainBuilder[T float] struct {
	*chain[T]
	slotOf map[slotKey]int
}

// A slotKey finds the slot of a register. One member may cut an operand of which another needs the whole.
type slotKey struct {
	register int
	isWhole  bool
}

func linkChain[T float](l *kernels.Loops[T], plan *chainPlan, readSoon map[int]bool, registers []gorgonia.Value, stores *storeTrial) {
	c := &chain[T]{Loops: l, registers: registers, parts: plan.parts, stores: stores}
	c.task = c.runTask

	sizes, partBytes := blocking.Current, plan.bytes/plan.parts
	c.perBlock = min(max(sizes.Block/partBytes, 1), c.parts)
	c.perTask = kernels.CeilDiv(max(sizes.Task/partBytes, kernels.CeilDiv(c.parts, mostTasks)), c.perBlock) * c.perBlock

	b := chainBuilder[T]{c, make(map[slotKey]int)}
	for i, in := range plan.members {
		in.fast.link = &link{chain: c, isFirst: i == 0}
		b.addMember(in)
	}
	for key, i := range b.slotOf {
		if c.slots[i].kind == streamedSlot && readSoon[key.register] {
			c.slots[i].kind = cutSlot
		}
	}
	c.placePieces()
}

func (b chainBuilder[T]) addMember(in *instruction) {
	m := member[T]{fastOp: in.fast, reads: in.reads, write: in.write, slot: -1}
	switch unexported.Kind(in.op) {
	case "sizeOp":
		size := T(unexported.Operands(in.node)[0].Shape()[sizeAxis(in.op)])
		m.size = scalar(size)
		b.slotOf[slotKey{in.write, true}] = b.addSlot(slot[T]{kind: wholeSlot, length: 1, source: -1, data: []T{size}})
	case "reshapeOp":
		b.slotOf[slotKey{in.write, false}] = b.slotOf[slotKey{in.reads[0], false}]
	default:
		m.slot = b.addStage(in)
		b.slotOf[slotKey{in.write, false}] = m.slot
	}
	b.members = append(b.members, m)
}

// addStage returns the slot of the result.
func (b chainBuilder[T]) addStage(in *instruction) int {
	p := in.fast.partition
	s := stage[T]{op: in.fast, loop: p.loop.(*partLoop[T])}
	for k, use := range p.operands {
		s.operands = append(s.operands, b.operandSlot(in.reads[k], use))
	}

	s.result = b.resultSlot(in, s.operands)
	b.stages = append(b.stages, s)
	b.cost += p.cost
	return s.result
}

// operandSlot adds a slot for an operand from outside the chain, when that is first read.
func (b chainBuilder[T]) operandSlot(register int, use operandUse) int {
	key := slotKey{register, use.isWhole}
	if _, isKnown := b.slotOf[key]; !isKnown {
		operand := slot[T]{length: use.length, source: register}
		if use.isWhole {
			operand.kind = wholeSlot
		}
		b.slotOf[key] = b.addSlot(operand)
	}
	return b.slotOf[key]
}

func (b chainBuilder[T]) resultSlot(in *instruction, operands []int) int {
	op := in.fast
	if op.over >= 0 && b.slots[operands[op.over]].source < 0 {
		return operands[op.over]
	}

	result := slot[T]{length: lengthOf(in.node), source: -1}
	pieceBytes := b.perBlock * result.length / b.parts * kernels.SizeOf[T]()
	switch {
	case op.partition.sumsParts:
		result.kind = summedSlot
		result.sums = make([]T, b.tasks()*result.length)
	case op.isLocal:
		result.kind = localSlot
	case op.over >= 0 || op.shared != nil: // that memory is in the cache already
	case pieceBytes >= leastStreamed && pieceBytes <= mostStreamed:
		result.kind = streamedSlot
	}
	return b.addSlot(result)
}

func (b chainBuilder[T]) addSlot(s slot[T]) int {
	s.each = s.length / b.parts
	b.slots = append(b.slots, s)
	return len(b.slots) - 1
}

// placePieces gives the local and the streamed slots their places in the memory of a worker. A place is used again after its
// last reader, so that a block needs little of the cache.
func (c *chain[T]) placePieces() {
	lastWrite, lastUse := make(map[int]int), make(map[int]int) // stages, by slots
	for i, s := range c.stages {
		lastWrite[s.result], lastUse[s.result] = i, i
		for _, operand := range s.operands {
			lastUse[operand] = i
		}
	}

	var holders []int // of the places: the slots that had them last
	for i := range c.stages {
		result := c.stages[i].result
		s := &c.slots[result]
		c.stages[i].finishes = s.kind == streamedSlot && lastWrite[result] == i
		if (s.kind != localSlot && s.kind != streamedSlot) || slices.Contains(holders, result) {
			continue
		}

		place := slices.IndexFunc(holders, func(h int) bool { return lastUse[h] < i && c.slots[h].each == s.each })
		if place >= 0 {
			s.localAt = c.slots[holders[place]].localAt
			holders[place] = result
			continue
		}

		line := kernels.LineBytes / kernels.SizeOf[T]()
		s.localAt = c.localLength
		c.localLength += kernels.CeilDiv(c.perBlock*s.each, line) * line
		holders = append(holders, result)
	}
}

package compiler

import (
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// A chain is consecutive ops that are computed together, block by block: all of them for their first few parts (parts.go),
// then all for the next few. So an op finds the results of the others in the cache, and the threads can share the blocks.
//
// The members remain instructions of the program. The first one computes the chain, and each then yields its own result.
// If an operand is not as the graph says, the chain declines, and each member computes as it would by itself.

// A link ties a fastOp to its chain.
type link struct {
	chain   chainRunner
	isFirst bool

	// isComputed is set from the run of the chain until the op yields its result. That is nil if it is local; see buffers.go.
	isComputed bool
	result     gorgonia.Value
}

type chainRunner interface{ run() }

// take returns the result of the op, if the chain computes it in this pass.
func (l *link) take() (v gorgonia.Value, isComputed bool) {
	if l.isFirst {
		l.chain.run()
	}

	v, isComputed = l.result, l.isComputed
	l.result, l.isComputed = nil, false
	return v, isComputed
}

type chain[T float] struct {
	*kernels.Loops[T]
	members   []member[T]
	stages    []stage[T]
	slots     []slot[T]
	registers []gorgonia.Value // the program's own

	// A task has perTask parts, in blocks of perBlock. Both follow from the shapes alone, and so do the sums of the parts.
	parts, perBlock, perTask int
	cost                     int

	// localLength is the memory that a thread needs for the pieces of its block.
	localLength int
	workers     kernels.FreeList[worker[T]]
	stores      *storeTrial
	task        func(i int) // runTask, bound once to avoid an allocation
}

type member[T float] struct {
	*fastOp
	reads []int
	write int

	// slot is that of the result, or -1 if the member is no stage.
	slot int
	// size is the result of a sizeOp.
	size gorgonia.Value
}

// A stage is a member that has a partition. Its result and its operands are indices of slots.
type stage[T float] struct {
	op       *fastOp
	loop     *partLoop[T]
	result   int
	operands []int

	// finishes is set if the result may be streamed, and no later stage overwrites it.
	finishes bool
}

// A slot is a tensor or a scalar, as the blocks see it.
type slot[T float] struct {
	kind   slotKind
	length int // of the whole value
	each   int // the elements for one part, unless each block sees the whole

	// source is the register from which an operand of the chain is taken, or -1 for a result.
	source int
	// data has the elements during a pass. number is the room for those of a scalar.
	data   []T
	number [1]T

	// localAt is the place of its piece in the memory of a worker, if it is local or streamed.
	localAt int
	// sums has the whole result of each task, for a slot that is summed.
	sums []T
}

type slotKind int

const (
	cutSlot      slotKind = iota // each block has its own piece of data
	wholeSlot                    // each block sees all of data
	localSlot                    // each block has its piece in the memory of its worker
	streamedSlot                 // local if the pass streams, and then copied to data; else cut
	summedSlot                   // each task adds to its own sums, which then yield data
)

// A worker is the memory in which one thread computes a task.
type worker[T float] struct {
	local []T
	views [][]T // of each slot, for the current block
	block block[T]
}

func (c *chain[T]) tasks() int { return kernels.CeilDiv(c.parts, c.perTask) }

func (c *chain[T]) run() {
	defer c.release()
	if !c.findOperands() {
		for _, m := range c.members {
			m.link.isComputed = false // it is still set if the last pass has failed
		}
		return
	}

	c.placeResults()
	c.beginStages()
	c.stores.measure(func() { kernels.ParallelFor(c.tasks(), c.cost, c.task) })
	c.addSums()
}

// findOperands reports whether all operands from outside the chain have the length that the graph gives them.
func (c *chain[T]) findOperands() bool {
	for i := range c.slots {
		s := &c.slots[i]
		if s.source < 0 {
			continue
		}

		c.registers[s.source] = engine.Flattened(c.registers[s.source])
		s.data = elementsOrNumber(c.registers[s.source], s.number[:])
		if len(s.data) != s.length {
			return false
		}
	}
	return true
}

// placeResults gives each member its result, whose elements are yet to be computed.
func (c *chain[T]) placeResults() {
	for i := range c.members {
		m := &c.members[i]
		var result gorgonia.Value
		switch {
		case m.size != nil:
			result = m.size
		case m.isLocal:
		case m.slot < 0: // a reshape runs by itself, when its operand is complete
			continue
		default:
			if m.over >= 0 {
				m.operand, _ = c.registers[m.reads[m.over]].(*tensor.Dense)
			}
			to := m.output()
			c.slots[m.slot].data = engine.Data[T](to)
			result = to
		}

		c.registers[m.write] = result
		m.link.result, m.link.isComputed = result, true
	}
}

func (c *chain[T]) beginStages() {
	for _, s := range c.stages {
		if s.loop.begin == nil {
			continue
		}

		b := &s.loop.all
		for k, operand := range s.operands {
			b.in[k] = c.slots[operand].data
		}
		s.loop.begin(s.op, b)
		b.release()
	}
}

func (c *chain[T]) runTask(task int) {
	w := c.workers.Get()
	defer c.workers.Put(w)
	if w.views == nil {
		w.views = make([][]T, len(c.slots))
		w.local = make([]T, c.localLength)
	}

	for i := range c.slots {
		switch s := &c.slots[i]; s.kind {
		case wholeSlot:
			w.views[i] = s.data
		case summedSlot:
			w.views[i] = s.sums[task*s.length:][:s.length]
			clear(w.views[i])
		}
	}

	end := min((task+1)*c.perTask, c.parts)
	for first := task * c.perTask; first < end; first += c.perBlock {
		c.runBlock(w, first, min(c.perBlock, end-first))
	}

	if c.streams() {
		c.Streaming.Fence()
	}
	clear(w.views)
	w.block.release()
}

func (c *chain[T]) runBlock(w *worker[T], first, count int) {
	streams := c.streams()
	for i := range c.slots {
		switch s := &c.slots[i]; {
		case s.kind == localSlot || (s.kind == streamedSlot && streams):
			w.views[i] = w.local[s.localAt:][:count*s.each]
		case s.kind == cutSlot || s.kind == streamedSlot:
			w.views[i] = s.data[first*s.each:][:count*s.each]
		}
	}

	b := &w.block
	for i := range c.stages {
		s := &c.stages[i]
		b.dst = w.views[s.result]
		b.offset = first * c.slots[s.result].each
		for k, operand := range s.operands {
			b.in[k] = w.views[operand]
		}
		s.loop.run(b)

		if streams && s.finishes {
			c.Streaming.Copy(c.slots[s.result].data[b.offset:][:len(b.dst)], b.dst)
		}
	}
}

func (c *chain[T]) streams() bool { return c.Streaming != nil && c.stores.isStreaming }

// addSums adds the sums of the tasks, in their order.
func (c *chain[T]) addSums() {
	for i := range c.slots {
		if s := &c.slots[i]; s.kind == summedSlot {
			kernels.FoldRows(c.Add, s.data, s.sums, c.tasks(), s.length)
		}
	}
}

// release drops the references to tensors, as block.release does.
func (c *chain[T]) release() {
	for i := range c.slots {
		if s := &c.slots[i]; s.source >= 0 || s.kind != wholeSlot {
			s.data = nil
		}
	}
}

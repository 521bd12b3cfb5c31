package compiler

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Compile gives each request an instruction (readRequests), substitutes fastOps (replace), removes dead instructions (prune),
// merges the additions of gradients (mergeSums), repeats cheap ops (computeAgain), chooses where results go (assignOutputs,
// spareOperands, assignHomes, placeBuffers), forms chains (formChains, linkChains), and has views copied (findSuspects).

// A tape is a Program while it is compiled.
type tape struct {
	program   []instruction
	producers map[*gorgonia.Node]*instruction // the instruction that computes or loads each node
	batches   bool                            // whether the BLAS defers its work until it is flushed

	// ownBytes is the size of the results that have memory of their own, and sharedBytes that of the slabs of the others.
	ownBytes, sharedBytes int
}

// An instruction computes or loads a node. It reads registers, and writes one that is its own.
type instruction struct {
	request *Request
	node    *gorgonia.Node
	op      gorgonia.Op // nil if it loads the node
	reads   []int
	write   int
	over    int        // the index of the operand that it may overwrite, or -1
	fast    *fastOp    // replaces op
	chain   *chainPlan // if not nil, it is a member
	removed bool

	suspects []int // the registers among reads that may hold a view; see views.go
	isHidden bool  // its result has no memory of its own; see buffers.go
}

// isTaken reports whether the caller wants the result.
func (in *instruction) isTaken() bool { return in.request.Take != nil }

// readRequests gives each node an instruction, and the register with its index.
func (t *tape) readRequests(requests []Request) {
	t.program = make([]instruction, len(requests))
	t.producers = make(map[*gorgonia.Node]*instruction, len(requests))
	for i := range requests {
		r, in := &requests[i], &t.program[i]
		*in = instruction{request: r, node: r.Node, op: r.Node.Op(), write: i, over: -1}
		for _, operand := range unexported.Operands(r.Node) {
			in.reads = append(in.reads, t.producers[operand].write)
		}
		if unexported.Kind(in.op) == "elemBinOp" && r.Take == nil {
			in.over = in.op.OverwritesInput()
		}
		t.producers[r.Node] = in
	}
}

// replace gives a fastOp to each instruction whose op we know.
func (t *tape) replace() {
	for i := range t.program {
		in := &t.program[i]
		if in.op == nil {
			continue
		}

		if in.fast = t.fastVersion(in); in.fast == nil {
			continue
		}
		in.fast.shape, in.fast.dtype = in.node.Shape().Clone(), in.node.Dtype()
		in.fast.noise, in.fast.over = in.request.Noise, -1
	}
}

// fastVersion returns nil if the op is left as it is. Otherwise it may change what the instruction reads.
func (t *tape) fastVersion(in *instruction) *fastOp {
	if conv, operands := t.convolution(in.node); operands != nil {
		in.op, in.reads, in.over = conv, operands, -1
		return &fastOp{Op: conv, compute: preallocated}
	}
	if pool, ok := pooling(in.op); ok {
		return &fastOp{Op: pool, compute: preallocated}
	}

	choose := chooserFor(in.node.Dtype())
	if choose == nil {
		return nil
	}

	var p *partition
	if b, operands := t.broadcast(in); operands != nil {
		in.reads = operands
		p = choose.broadcast(in, b)
		p.isIrreplaceable = true
	} else if p = choose.partitionOf(in); p != nil {
		in.reads = in.reads[:len(p.operands)] // a repeat also reads the count, which the shape implies
		if unexported.Kind(in.op) == "softmaxDiffOp" {
			in.reads[0] = in.reads[1] // it needs only the shape of the softmax's operand, so that is not kept
		}
		p.isIrreplaceable = unexported.Kind(in.op) == "repeatOp" || unexported.Kind(in.op) == "dropoutDiffOp" || isRandomOp(in.op)
	}
	if p != nil {
		return &fastOp{Op: in.op, compute: p.loop.compute, partition: p}
	}

	if f := choose.computeOf(in.op, in.node); f != nil {
		return &fastOp{Op: in.op, compute: f}
	}
	return nil
}

// prune removes the instructions whose results are neither read nor taken.
func (t *tape) prune() {
	wanted := make(map[int]bool) // registers
	for i := range slices.Backward(t.program) {
		in := &t.program[i]
		in.removed = in.op != nil && !wanted[in.write] && !in.isTaken() && !in.request.HasEffect
		if in.removed {
			continue
		}
		for _, r := range in.reads {
			wanted[r] = true
		}
	}
}

// assignOutputs decides which fastOps overwrite an operand that nothing reads afterwards. These are only binary operators.
func (t *tape) assignOutputs() {
	last, viewed, by := make(map[int]int), make(map[int]bool), make(map[int]*instruction)
	for i := range t.program {
		in := &t.program[i]
		if in.removed {
			continue
		}
		for _, r := range in.reads {
			last[r] = i
			viewed[r] = viewed[r] || unexported.Kind(in.op) == "reshapeOp" || (in.fast == nil && in.op != nil) // it may return its operand
		}
		by[in.write] = in
	}
	for i := range t.program {
		in := &t.program[i]
		if in.removed || in.fast == nil || in.over < 0 {
			continue
		}
		if r := in.reads[in.over]; last[r] == i && !viewed[r] && by[r].lendsMemory(in.fast.shape) {
			in.fast.over = in.over
		}
	}
}

// spareOperands takes back the overwriting of an operand from outside a chain, if only that chain needs what would be written there.
// Such a result is better local: the processor would write the operand's memory back for nothing.
func (t *tape) spareOperands() {
	madeIn := make([]*chainPlan, len(t.program))
	leavesChain := make([]bool, len(t.program))
	for _, in := range t.program {
		if in.removed {
			continue
		}
		for _, r := range in.reads {
			leavesChain[r] = leavesChain[r] || in.chain != madeIn[r]
		}
		madeIn[in.write], leavesChain[in.write] = in.chain, in.isTaken()
	}

	for _, in := range slices.Backward(t.program) {
		if in.removed || in.chain == nil {
			continue
		}

		switch shared := in.sharedRegister(); {
		case shared < 0:
		case leavesChain[in.write]:
			leavesChain[shared] = true
		case madeIn[shared] != in.chain:
			in.fast.over = -1
		}
	}
}

// lendsMemory reports whether a result of this shape may overwrite that of an instruction.
func (in *instruction) lendsMemory(shape tensor.Shape) bool {
	if in.fast == nil || unexported.Kind(in.op) == "reshapeOp" || in.isTaken() {
		return false
	}
	return in.fast.sparse == nil && slices.Equal(in.fast.shape, shape)
}

// assignHomes lets the ops write to the memory of the caller where that is safe.
func (t *tape) assignHomes() {
	isRead := make([]bool, len(t.program))
	for _, in := range t.program {
		for _, r := range in.reads {
			isRead[r] = isRead[r] || !in.removed
		}
	}

	// A chain asks for all its homes before it writes to any. Two that are lent could then be the same memory.
	hasLentHome := make(map[*chainPlan]bool)
	for _, in := range t.program {
		r := in.request
		if in.fast == nil || r.Home == nil || (in.fast.sparse != nil && r.Rows == nil) {
			continue
		}
		if r.IsLent && (isRead[in.write] || hasLentHome[in.chain]) {
			continue
		}

		in.fast.home = tensorAt(r.Home, in.fast.dtype, in.fast.shape)
		if r.IsLent && in.chain != nil {
			hasLentHome[in.chain] = true
		}
	}
}

// tensorAt returns a function that points one tensor at the memory that home returns.
func tensorAt(home func() []byte, dt tensor.Dtype, shape tensor.Shape) func() *tensor.Dense {
	var d *tensor.Dense
	return func() *tensor.Dense {
		memory := home()
		if memory == nil {
			return nil
		}

		if d == nil {
			d = tensor.New(tensor.Of(dt), tensor.WithShape(shape...), func(t tensor.Tensor) { t.(*tensor.Dense).Raw = memory })
		}
		d.Raw = memory
		return d
	}
}

package compiler

import (
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batchnorm"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// A Program computes a list of nodes as a refitted machine would, but needs neither a graph nor a machine. It changes no node:
// its caller names the results that it wants, and all others share memory or exist only within a chain.
//
// It is for package gorgonia_bridge. Training programs do not need it.
type Program struct {
	steps     []programStep
	registers []gorgonia.Value
	operands  []gorgonia.Value // of the current step
	stores    *storeTrial
	hasRun    bool

	// deferring is nil unless the BLAS defers its work.
	deferring gorgonia.Batched
	// err is the error of a Request's Combine.
	err error
}

// A Request is a node of a Program, and what the caller wants of it.
type Request struct {
	// Node need not be in a graph. If it has no op, each pass reads its present value.
	Node *gorgonia.Node

	// Take, if not nil, is called in each pass as soon as the node is computed. The value has no gaps unless it has a mask. Its
	// memory is valid until the next pass.
	Take func(gorgonia.Value) error

	// Home, if not nil, may be called before Take, for memory that the op can write to. It may return nil. Later ops read that
	// memory, unless IsLent is set.
	Home func() []byte
	// IsLent lets Take change the memory of Home.
	IsLent bool

	// Rows, if not nil, is called by Compile if the value will be zero outside of some rows, as the gradient of an embedding is.
	// The set has those of each pass. The memory of Home must be zero.
	Rows func(*rowset.Set)

	// HasEffect makes the Program compute a node that nothing needs. Such ops keep their order.
	HasEffect bool

	// WasInPlace reports whether Gorgonia's machine overwrites an operand. Its division by 0 depends on that.
	WasInPlace bool

	// Noise is for a random node, a dropout, and the gradient of a dropout.
	Noise Noise

	// Combine, if not nil, is for batch norm in training mode, and for its gradient. It replaces the terms of the node's rows
	// by those of the whole batch; see batchnorm.NewTerms. It must not keep them.
	Combine func(terms []float64) error
}

type programStep struct {
	step
	take func(gorgonia.Value) error
	// preallocates is set for an op of which Gorgonia's machine calls UsePreallocDo.
	preallocates bool
}

// Compile returns the Program for some nodes, in which operands come before their readers. It takes linear time.
func Compile(requests []Request) *Program {
	p := &Program{registers: make([]gorgonia.Value, len(requests))}
	p.deferring, _ = gorgonia.WhichBLAS().(gorgonia.Batched)

	t := &tape{reuse: new(reuseCheck), inner: make(map[*gorgonia.Node]bool), batches: p.deferring != nil}
	t.readRequests(requests)
	t.replace()
	p.connectRequests(t)
	if slices.ContainsFunc(requests, func(r Request) bool { return r.Rows != nil }) {
		t.trackRows()
	}
	t.prune()
	if !t.batches {
		t.mergeSums()
	}
	t.assignOutputs(nil)
	t.formChains()
	t.assignHomes()
	t.placeBuffers()
	t.linkChains(p.registers)
	t.flattenViews(p.registers)

	p.stores = &t.reuse.stores
	for i := range t.program {
		if in := &t.program[i]; !in.removed {
			p.steps = append(p.steps, programStep{in.step(), in.request.Take, in.fast == nil && getsMemory(in.op)})
		}
	}
	return p
}

// Run makes one pass. It ends at the first error of an op, or of a function of a Request.
func (p *Program) Run() error {
	defer kernels.DismissHelpers()
	defer clear(p.registers)

	p.err = nil
	p.stores.beginPass()
	for i := range p.steps {
		if err := p.run(&p.steps[i]); err != nil {
			return err
		}
	}

	if p.hasRun { // the first pass touches new memory
		p.stores.endPass()
	}
	p.hasRun = true
	return nil
}

// readRequests gives each node an instruction, and the register with its index.
func (t *tape) readRequests(requests []Request) {
	t.program = make([]instruction, len(requests))
	t.producers = make(map[*gorgonia.Node]*instruction, len(requests))
	for i := range requests {
		r, in := &requests[i], &t.program[i]
		*in = instruction{request: r, node: r.Node, op: r.Node.Op(), write: i, over: -1, wasInPlace: r.WasInPlace}
		for _, operand := range unexported.Operands(r.Node) {
			in.reads = append(in.reads, t.producers[operand].write)
		}
		if unexported.Kind(in.op) == "elemBinOp" && r.Take == nil {
			in.over = in.op.OverwritesInput()
		}
		t.producers[r.Node] = in
	}
}

// connectRequests gives the random ops their numbers, and batch norm the other rows.
func (p *Program) connectRequests(t *tape) {
	for _, in := range t.program {
		if in.fast == nil {
			continue
		}

		if noise := in.request.Noise; noise.Seed != nil {
			in.fast.noise = noise
		}
		if combine := in.request.Combine; combine != nil {
			in.fast.terms = batchnorm.NewTerms(in.fast.shape[1])
			in.fast.combine = func(terms []float64) bool {
				p.err = combine(terms)
				return p.err == nil
			}
		}
	}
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

// getsMemory reports whether Gorgonia's machine allocates the result of an op. Its method Do may behave differently.
func getsMemory(op gorgonia.Op) bool {
	_, canUseIt := op.(gorgonia.UsePreallocDoer)
	return canUseIt && op.ReturnsPtr() && op.CallsExtern()
}

var withEngine = tensor.WithEngine(engine.Engine{})

func (p *Program) run(s *programStep) error {
	v, err := p.compute(s)
	if p.err != nil {
		return p.err
	}
	if err != nil {
		return fmt.Errorf("node %v: %w", s.node.Name(), err)
	}
	if p.deferring != nil {
		p.deferring.DoWork()
	}

	// Gorgonia's ops compute with the engine of their operands.
	if d, isDense := v.(*tensor.Dense); isDense && s.op != nil && !s.isHidden {
		withEngine(d)
	}
	p.registers[s.write] = v

	if s.take == nil {
		return nil
	}
	return s.take(engine.Flattened(v))
}

func (p *Program) compute(s *programStep) (gorgonia.Value, error) {
	if s.op == nil {
		return *s.bound, nil
	}

	p.operands = p.operands[:0]
	for _, r := range s.reads {
		p.operands = append(p.operands, p.registers[r])
	}
	if s.preallocates && s.node.Dims() > 0 {
		to := tensor.New(tensor.Of(s.node.Dtype()), tensor.WithShape(s.node.Shape()...), withEngine)
		return s.op.(gorgonia.UsePreallocDoer).UsePreallocDo(to, p.operands...)
	}
	return s.op.Do(p.operands...)
}

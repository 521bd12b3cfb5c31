package compiler

import (
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batchnorm"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A Program computes a list of nodes without a graph or a machine. It changes no node:
// its caller names the results that it wants, and all others share memory or exist only within a chain.
type Program struct {
	steps     []step
	registers []gorgonia.Value
	operands  []gorgonia.Value // of the current step
	stores    storeTrial
	garbage   collector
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

	// Noise must be set for a random node, a dropout, and the gradient of a dropout, which needs the same as that.
	Noise Noise

	// Combine, if not nil, is for batch norm in training mode, and for its gradient. It replaces the terms of the node's rows
	// by those of the whole batch; see batchnorm.NewTerms. It must not keep them.
	Combine func(terms []float64) error
}

// A step is an instruction that has been compiled.
type step struct {
	node            *gorgonia.Node
	op              gorgonia.Op // nil if the step loads the value of its node
	reads, suspects []int
	write           int
	take            func(gorgonia.Value) error

	isHidden bool
	// preallocates is set for an op of which Gorgonia's machine calls UsePreallocDo.
	preallocates bool
}

// Compile returns the Program for some nodes, in which operands come before their readers. It takes linear time.
func Compile(requests []Request) *Program {
	p := new(Program)
	p.deferring, _ = gorgonia.WhichBLAS().(gorgonia.Batched)

	t := &tape{batches: p.deferring != nil}
	t.readRequests(requests)
	t.replace()
	p.connectNorms(t)
	if slices.ContainsFunc(requests, func(r Request) bool { return r.Rows != nil }) {
		t.trackRows()
	}
	t.prune()
	if !t.batches {
		t.mergeSums()
		t.computeAgain()
	}
	t.assignOutputs()
	t.formChains()
	t.spareOperands()
	t.assignHomes()
	t.placeBuffers()
	p.registers = make([]gorgonia.Value, len(t.program))
	t.linkChains(p.registers, &p.stores)
	t.findSuspects()

	p.garbage.results = t.ownBytes + t.sharedBytes
	for i := range t.program {
		if in := &t.program[i]; !in.removed {
			p.steps = append(p.steps, in.step())
		}
	}
	return p
}

func (in *instruction) step() step {
	s := step{node: in.node, op: in.op, reads: in.reads, suspects: in.suspects, write: in.write, take: in.request.Take, isHidden: in.isHidden}
	if in.fast != nil {
		s.op = in.fast
	} else {
		s.preallocates = getsMemory(in.op)
	}
	return s
}

// Run makes one pass. It ends at the first error of an op, or of a function of a Request.
func (p *Program) Run() error {
	defer clear(p.registers)

	p.err = nil
	p.garbage.collectIfDue()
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

// connectNorms gives batch norm the other rows.
func (p *Program) connectNorms(t *tape) {
	for _, in := range t.program {
		combine := in.request.Combine
		if in.fast == nil || combine == nil {
			continue
		}

		in.fast.terms = batchnorm.NewTerms(in.fast.shape[1])
		in.fast.combine = func(terms []float64) bool {
			p.err = combine(terms)
			return p.err == nil
		}
	}
}

// getsMemory reports whether Gorgonia's machine allocates the result of an op. Its method Do may behave differently.
func getsMemory(op gorgonia.Op) bool {
	_, canUseIt := op.(gorgonia.UsePreallocDoer)
	return canUseIt && op.ReturnsPtr() && op.CallsExtern()
}

var withEngine = tensor.WithEngine(engine.Engine{})

func (p *Program) run(s *step) error {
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

func (p *Program) compute(s *step) (gorgonia.Value, error) {
	if s.op == nil {
		return *unexported.Bound(s.node), nil
	}

	for _, r := range s.suspects {
		p.registers[r] = engine.Flattened(p.registers[r])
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

package compiler

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"unsafe"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Gorgonia compiles a graph into a program, a list of instructions over registers, which its tape machine
// runs in every pass. Refit parses that program by reflection (read), substitutes fastOps (replace),
// removes dead instructions (prune), merges the additions of gradients (mergeSums), chooses where results go
// (assignOutputs, placeBuffers), forms chains (formChains, linkChains), has views copied (flattenViews), joins
// instructions into sequences (join), and installs the program (write).

// Refit implements blas.Refit.
func Refit(m gorgonia.VM, home func(*gorgonia.Node) func() *tensor.Dense) error {
	return refit(m, home, rand.Uint64)
}

func refit(m gorgonia.VM, home func(*gorgonia.Node) func() *tensor.Dense, seeds func() uint64) (err error) {
	defer func() { // reflection panics on an unexpected layout
		if r := recover(); r != nil {
			err = fmt.Errorf("blas: refit %T: %v", m, r)
		}
	}()
	machine := reflect.ValueOf(m).Elem()
	if !machine.FieldByName("logger").IsNil() {
		return fmt.Errorf("blas: refit %T: it has a logger, which must see every instruction", m)
	}
	// The bridge refits when the machine first uses its engine. If no node had a tensor at the start, that is during a pass.
	if machine.FieldByName("pc").Int() != 0 {
		return fmt.Errorf("blas: refit %T: it has begun a pass", m)
	}
	at := machine.FieldByName("p")
	old := at.Elem()
	instructions := expose(old.FieldByName("instructions"))
	t := &tape{graph: expose(old.FieldByName("g")).Interface().(*gorgonia.ExprGraph), reuse: new(reuseCheck), inner: make(map[*gorgonia.Node]bool)}
	t.nodes = expose(old.FieldByName("r")).Interface().(map[int64]*gorgonia.Node)
	t.batches = !machine.FieldByName("ExternMetadata").FieldByName("b").IsNil()
	t.engine, _ = machine.FieldByName("Engine").Interface().(tensor.Engine)
	t.seeds = seeds
	t.readOptions(machine)
	t.read(instructions)
	t.findTerms()
	t.replace()
	t.prune()
	if !t.batches {
		t.mergeSums()
	}
	t.assignOutputs(home)
	t.formChains()
	t.placeBuffers()
	t.planReuse()

	registers := make([]gorgonia.Value, t.registers)
	t.linkChains(registers)
	t.flattenViews(registers)
	t.join(registers)

	program := reflect.New(old.Type())
	program.Elem().Set(expose(at).Elem())
	expose(program.Elem().FieldByName("instructions")).Set(t.write(instructions.Type()))
	expose(at).Set(program)
	expose(machine.FieldByName("cpumem")).Set(reflect.ValueOf(registers))
	if !t.batches && !gorgonia.CUDA {
		UnlockThread(m)
	}
	return nil
}

// expose makes an unexported field readable and settable.
func expose(f reflect.Value) reflect.Value {
	return reflect.NewAt(f.Type(), unsafe.Pointer(f.UnsafeAddr())).Elem()
}

// A tape is the program of one machine while it is refitted, or a Program while it is compiled.
type tape struct {
	program   []instruction
	registers int
	producers map[*gorgonia.Node]*instruction // the instruction that computes or loads each node
	graph     *gorgonia.ExprGraph             // nil for a Program
	nodes     map[int64]*gorgonia.Node        // by their IDs; see isMisplaced
	inner     map[*gorgonia.Node]bool         // nodes that are not computed, because one op of ours replaces several
	batches   bool                            // whether the BLAS defers its work until it is flushed
	reuse     *reuseCheck
	engine    tensor.Engine
	seeds     func() uint64 // for the random ops

	// The options of the machine. inspects is set if it looks at the result of each instruction.
	weights                  gorgonia.Nodes
	bindsGradients, inspects bool

	// terms has the nodes that gorgonia.Grad has added, and usersTerms those that it has found there already.
	terms, usersTerms map[*gorgonia.Node]bool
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
		in.fast.shape, in.fast.dtype, in.fast.node = in.node.Shape().Clone(), in.node.Dtype(), in.node
		in.fast.reuse, in.fast.noise.Seed, in.fast.over = t.reuse, t.seeds, -1
		if unexported.Kind(in.op) == "dropoutDiffOp" {
			dropout := t.producers[unexported.Operands(in.node)[1]].fast
			in.fast.noise.Seed = func() uint64 { return dropout.seed }
		}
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
		in.reads, in.bypasses = operands, []int{in.reads[b.side]}
		p = choose.broadcast(in, b)
		p.isIrreplaceable = true
	} else if p = choose.partitionOf(in); p != nil {
		in.reads = in.reads[:len(p.operands)] // a repeat also reads the count, which the shape implies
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

// prune removes no-ops, and instructions whose results are neither read nor visible to the user.
func (t *tape) prune() {
	wanted := make(map[int]bool) // registers
	for i := len(t.program) - 1; i >= 0; i-- {
		in := &t.program[i]
		switch in.kind {
		case "free": // does nothing on a CPU
			in.removed = true
		case "flushInstr":
			in.removed = !t.batches
		case "alloc":
			in.removed = in.of == nil || in.of.removed || in.of.fast != nil
		default:
			in.removed = in.op != nil && !wanted[in.write] && t.private(in) && (in.request == nil || !in.request.HasEffect)
		}
		if in.removed || in.kind == "alloc" {
			continue
		}
		for _, r := range in.reads {
			wanted[r] = true
		}
	}
}

// assignOutputs decides which fastOps write to a home, and which overwrite an operand: those for
// which Gorgonia does so, if nothing reads the operand afterwards. These are only binary operators. A unary
// function gets the register of its operand too, but Gorgonia gives it new memory, so the user can read the operand.
func (t *tape) assignOutputs(home func(*gorgonia.Node) func() *tensor.Dense) {
	last, viewed, by := make(map[int]int), make(map[int]bool), make(map[int]*instruction)
	for i := range t.program {
		in := &t.program[i]
		if in.removed || in.kind == "alloc" {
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
		if in.removed || in.fast == nil {
			continue
		}
		if in.over >= 0 && unexported.Kind(in.op) == "elemBinOp" {
			r := in.reads[in.over]
			if last[r] == i && !viewed[r] && by[r].lendsMemory(in.fast.shape) {
				in.fast.over = in.over
				continue
			}
		}
		if _, read := last[in.write]; !read && home != nil && len(in.node.DerivOf()) > 0 {
			in.fast.home = home(in.node)
		}
	}
}

// lendsMemory reports whether a result of this shape may overwrite that of an instruction.
func (in *instruction) lendsMemory(shape tensor.Shape) bool {
	if in.fast == nil || unexported.Kind(in.op) == "reshapeOp" || (in.request != nil && in.request.Take != nil) {
		return false
	}
	return in.fast.home == nil && in.fast.sparse == nil && slices.Equal(in.fast.shape, shape)
}

// An instruction is one of the tape machine's. It reads registers and writes one, or -1. We give
// each result a register of its own; in Gorgonia's program a result that overwrites an operand has
// the register of that operand.
type instruction struct {
	original  reflect.Value // Gorgonia's instruction
	kind      string        // the name of its type
	reads     []int
	bypasses  []int // the operand that Gorgonia has repeated, if the op is a broadcast
	write     int
	over      int            // the index of the operand that it overwrites, or -1
	node      *gorgonia.Node // that it computes or loads
	op        gorgonia.Op
	of        *instruction // for an alloc: the instruction that gets the tensor
	fast      *fastOp      // replaces op
	flattener *flattener   // if not nil, runs fast or op
	sequence  *sequence    // if not nil, runs this instruction and some before it
	chain     *chainPlan   // if not nil, it is a member
	request   *Request     // nil unless it belongs to a Program
	removed   bool

	wasInPlace bool // in Gorgonia's program, the result has the register of an operand
	isHidden   bool // its node gets no value; see buffers.go
}

// runs returns the op that the machine calls for an instruction, or nil.
func (in *instruction) runs() gorgonia.Op {
	switch {
	case in.flattener != nil:
		return in.flattener
	case in.fast != nil:
		return in.fast
	}
	return in.op
}

// read parses a program, and renumbers its registers.
func (t *tape) read(fragment reflect.Value) {
	t.program = make([]instruction, fragment.Len())
	t.producers = make(map[*gorgonia.Node]*instruction)
	for i := range t.program {
		t.program[i] = parse(fragment.Index(i))
		for _, r := range append(t.program[i].reads, t.program[i].write) {
			t.registers = max(t.registers, r+1)
		}
	}
	now, allocs := make(map[int]int), make(map[int]*instruction) // by Gorgonia's registers
	for i := range t.program {
		in := &t.program[i]
		if in.kind == "alloc" {
			allocs[in.write] = in
			continue
		}
		for k, r := range in.reads {
			if r == in.write {
				in.over, in.wasInPlace = k, true
			}
			if n, ok := now[r]; ok {
				in.reads[k] = n
			}
		}
		if in.write < 0 || in.kind == "letInstr" { // a letInstr does nothing
			continue
		}
		r := in.write
		if _, written := now[r]; written {
			in.write = t.registers
			t.registers++
		} else if a := allocs[r]; a != nil {
			a.of = in
		}
		now[r] = in.write
		t.findNode(in)
	}
}

// findNode finds the node that an instruction computes or loads.
func (t *tape) findNode(in *instruction) {
	fields := reflect.Indirect(in.original.Elem())
	switch in.kind {
	case "execOp":
		in.op = expose(fields.FieldByName("op")).Interface().(gorgonia.Op)
		in.node = t.nodes[fields.FieldByName("id").Int()]
		t.producers[in.node] = in
	case "loadArg":
		in.node = t.nodes[fields.FieldByName("index").Int()]
		t.producers[in.node] = in
	}
}

// isMisplaced reports whether the graph finds another node under the ID of n, as it can after Gorgonia has removed a node,
// such as the 1-x of log(1-x). The machine then binds the result of n to that other node.
func (t *tape) isMisplaced(n *gorgonia.Node) bool { return t.graph != nil && t.graph.Node(n.ID()) != n }

// parse extracts the kind and the registers of one of Gorgonia's instructions.
func parse(is reflect.Value) instruction {
	fields := reflect.Indirect(is.Elem())
	in := instruction{original: is, kind: fields.Type().Name(), write: -1, over: -1}
	for k := range fields.NumField() {
		switch f := fields.Field(k); {
		case fields.Type().Field(k).Name == "writeTo":
			in.write = register(f)
		case f.Type().Name() == "register":
			in.reads = append(in.reads, register(f))
		case f.Kind() == reflect.Slice && f.Type().Elem().Name() == "register":
			for j := range f.Len() {
				in.reads = append(in.reads, register(f.Index(j)))
			}
		}
	}
	return in
}

func register(f reflect.Value) int {
	if f.FieldByName("device").Int() != int64(gorgonia.CPU) {
		panic("an instruction for another device")
	}
	return int(f.FieldByName("id").Int())
}

// write converts the program back to Gorgonia's type.
func (t *tape) write(fragment reflect.Type) reflect.Value {
	all := reflect.MakeSlice(fragment, 0, len(t.program))
	for _, in := range t.program {
		if !in.removed {
			all = reflect.Append(all, in.written())
		}
	}
	return all
}

// written returns a copy of Gorgonia's instruction with our registers, and with the fastOp or
// the sequence if it has one.
func (in instruction) written() reflect.Value {
	old := reflect.Indirect(in.original.Elem())
	own := reflect.New(old.Type())
	own.Elem().Set(old)
	fields, reads := own.Elem(), in.reads
	for k := range fields.NumField() {
		switch f := expose(fields.Field(k)); {
		case fields.Type().Field(k).Name == "writeTo":
			expose(f.FieldByName("id")).SetInt(int64(in.write))
		case f.Type().Name() == "register" && len(reads) > 0:
			expose(f.FieldByName("id")).SetInt(int64(reads[0]))
			reads = reads[1:]
		case f.Kind() == reflect.Slice && f.Type().Elem().Name() == "register":
			f.Set(reflect.MakeSlice(f.Type(), len(reads), len(reads)))
			for j, r := range reads {
				expose(f.Index(j).FieldByName("id")).SetInt(int64(r))
			}
			reads = nil
		}
	}
	if in.op != nil {
		expose(fields.FieldByName("op")).Set(reflect.ValueOf(in.runs()))
		expose(fields.FieldByName("useUnsafe")).SetBool(false) // the operand may be needed
	}
	if in.fast != nil {
		expose(fields.FieldByName("preAllocated")).SetBool(false)
	}
	if in.sequence != nil {
		expose(fields.FieldByName("op")).Set(reflect.ValueOf(in.sequence))
	}
	if in.original.Elem().Kind() != reflect.Pointer {
		return fields
	}
	return own
}

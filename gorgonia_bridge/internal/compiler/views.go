package compiler

import (
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// The value of an input can be a view with gaps, or a tensor that is transposed only by its strides. The loops of this
// package decline such operands, and many of Gorgonia's ops read their memory as if it were flat. So the first op that
// reads one puts a flat copy into its register, for the rest of the pass. The node keeps the view.

// A flattener runs an op after it has made some of its operands flat.
type flattener struct {
	gorgonia.Op
	reads     []int            // the registers of all operands
	suspects  []int            // the registers that may hold a view
	registers []gorgonia.Value // the machine's own
}

// Do implements gorgonia.Op.
func (f *flattener) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	f.flatten(in)
	return f.Op.Do(in...)
}

// UsePreallocDo implements gorgonia.UsePreallocDoer. Like the machine, it calls Do if the op lacks that method.
func (f *flattener) UsePreallocDo(to gorgonia.Value, in ...gorgonia.Value) (gorgonia.Value, error) {
	op, ok := f.Op.(gorgonia.UsePreallocDoer)
	if !ok {
		return f.Do(in...)
	}

	f.flatten(in)
	return op.UsePreallocDo(to, in...)
}

func (f *flattener) flatten(in []gorgonia.Value) {
	for _, r := range f.suspects {
		d, ok := f.registers[r].(*tensor.Dense)
		if !ok || !engine.NeedsFlatCopy(d) {
			continue
		}

		f.registers[r] = engine.FlatCopy(d)
		for i, read := range f.reads {
			in[i] = f.registers[read]
		}
	}
}

// flattenViews gives a flattener to the first reader of each tensor that no fastOp has computed.
func (t *tape) flattenViews(registers []gorgonia.Value) {
	isSuspect := make(map[int]bool) // by register
	for i := range t.program {
		in := &t.program[i]
		if in.removed || in.node == nil {
			continue
		}

		var suspects []int
		for _, r := range in.reads {
			if isSuspect[r] && !readsViews(in.op) {
				suspects = append(suspects, r)
				isSuspect[r] = false
			}
		}
		if suspects != nil {
			in.flattener = &flattener{Op: in.runs(), reads: in.reads, suspects: suspects, registers: registers}
		}
		isSuspect[in.write] = in.fast == nil && !in.node.IsScalar()
	}
}

// readsViews reports whether an op handles any view, and needs at most a part of it. The view may be a whole data set.
func readsViews(op gorgonia.Op) bool {
	return unexported.Kind(op) == "sliceOp" || unexported.Kind(op) == "sizeOp"
}

package blas

import (
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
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
		if !ok || !needsFlatCopy(d) {
			continue
		}

		f.registers[r] = flatCopy(d)
		for i, read := range f.reads {
			in[i] = f.registers[read]
		}
	}
}

// Flattened is for package gorgonia_bridge. It returns a flat copy of a tensor that is not flat and has no mask, and else v.
func Flattened(v gorgonia.Value) gorgonia.Value {
	if d, isDense := v.(*tensor.Dense); isDense && needsFlatCopy(d) {
		return flatCopy(d)
	}
	return v
}

// IsFlat is for package gorgonia_bridge. It reports whether a tensor has axes and no mask, and its elements lie in row-major order
// without gaps.
func IsFlat(d *tensor.Dense) bool { return flat(d, int(d.Dtype().Size())) && !d.RequiresIterator() }

// needsFlatCopy is false for a tensor with a mask, which the copy would lose.
func needsFlatCopy(d *tensor.Dense) bool {
	return !IsFlat(d) && !d.IsScalar() && d.IsNativelyAccessible() && !d.IsMasked()
}

func flatCopy(d *tensor.Dense) tensor.Tensor {
	switch d.Dtype() {
	case tensor.Float32:
		return loops32.flatCopy(d)
	case tensor.Float64:
		return loops64.flatCopy(d)
	}
	return d.Materialize()
}

func (l loops[T]) flatCopy(d *tensor.Dense) *tensor.Dense {
	to := tensor.New(tensor.Of(d.Dtype()), tensor.WithShape(d.Shape().Clone()...), tensor.WithEngine(d.Engine()))
	if inOrder(d.Shape(), d.Strides()) {
		copy(data[T](to), data[T](d))
	} else {
		permute(data[T](to), data[T](d), d.Shape(), d.Strides(), l.interleave)
	}
	return to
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
	return typeName(op) == "sliceOp" || typeName(op) == "sizeOp"
}

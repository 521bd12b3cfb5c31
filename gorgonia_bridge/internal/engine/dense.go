package engine

import (
	"strings"
	"unsafe"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

type float interface{ float32 | float64 }

// Flat reports whether a tensor is plain, and its elements lie in row-major order, without gaps. It runs for each operand
// of each op, so it avoids the methods of a tensor that divide by the size of an element.
func Flat(d *tensor.Dense, elementBytes int) bool {
	shape := d.Shape()
	isPlain := d.IsNativelyAccessible() && len(d.Mask()) == 0 && d.DataOrder().IsRowMajor()
	return isPlain && !shape.IsScalar() && len(d.Raw) == shape.TotalSize()*elementBytes && inOrder(shape, d.Strides())
}

// Elements returns the data of a flat tensor, or nil for any other value.
func Elements[T float](v gorgonia.Value) []T {
	d, ok := v.(*tensor.Dense)
	if !ok || !Flat(d, kernels.SizeOf[T]()) {
		return nil
	}
	return Data[T](d)
}

// Data returns the memory of a tensor, or nil if it is of another type.
func Data[T float](d *tensor.Dense) []T {
	want := &tensor.Float64
	if kernels.SizeOf[T]() == 4 {
		want = &tensor.Float32
	}
	if d.Dtype() != *want {
		return nil
	}
	return unsafe.Slice((*T)(unsafe.Pointer(unsafe.SliceData(d.Raw))), len(d.Raw)/kernels.SizeOf[T]())
}

// ScalarOf returns the value of a number, of one of Gorgonia's scalars, or of a tensor that is a scalar.
func ScalarOf[T float](s any) (T, bool) {
	switch v := s.(type) {
	case *gorgonia.F32:
		return T(*v), kernels.SizeOf[T]() == 4
	case *gorgonia.F64:
		return T(*v), kernels.SizeOf[T]() == 8
	case *tensor.Dense:
		if v.IsScalar() {
			s = v.Data()
		}
	}
	v, ok := s.(T)
	return v, ok
}

// inOrder reports whether the strides are those of a row-major tensor. Those of a
// slice of a transposed one are not, though it may need no iterator.
func inOrder(shape tensor.Shape, strides []int) bool {
	if len(strides) < len(shape) { // as a vector may have, or a single element
		return shape.TotalSize() == 1 || len(strides) == 1 && strides[0] == 1
	}
	next := 1
	for i := len(shape) - 1; i >= 0; i-- {
		if shape[i] > 1 && strides[i] != next {
			return false
		}
		next *= shape[i]
	}
	return true
}

// Contiguous returns the elements of v in row-major order, copying them if necessary. It checks
// the strides itself, because the tensor's own check only detects gaps.
func Contiguous[T float](v *tensor.Dense) []T {
	memory, shape, strides := Data[T](v), v.Shape(), v.Strides()
	if inOrder(shape, strides) {
		return memory[:shape.TotalSize()]
	}
	ordered := make([]T, shape.TotalSize())
	kernels.Permute(ordered, memory, shape, strides, kernels.PlainInterleave[T])
	return ordered
}

// Flattened returns a flat copy of a tensor that is not flat and has no mask, and else v.
func Flattened(v gorgonia.Value) gorgonia.Value {
	if d, isDense := v.(*tensor.Dense); isDense && needsFlatCopy(d) {
		return FlatCopy(d)
	}
	return v
}

// IsFlat reports whether a tensor has axes and no mask, and its elements lie in row-major order
// without gaps.
func IsFlat(d *tensor.Dense) bool { return Flat(d, int(d.Dtype().Size())) && !d.RequiresIterator() }

// needsFlatCopy is false for a tensor with a mask, which the copy would lose.
func needsFlatCopy(d *tensor.Dense) bool {
	return !IsFlat(d) && !d.IsScalar() && d.IsNativelyAccessible() && !d.IsMasked()
}

func FlatCopy(d *tensor.Dense) tensor.Tensor {
	switch d.Dtype() {
	case tensor.Float32:
		return flatCopyWith(&kernels.Loops32, d)
	case tensor.Float64:
		return flatCopyWith(&kernels.Loops64, d)
	}
	return d.Materialize()
}

func flatCopyWith[T float](l *kernels.Loops[T], d *tensor.Dense) *tensor.Dense {
	to := tensor.New(tensor.Of(d.Dtype()), tensor.WithShape(d.Shape().Clone()...), tensor.WithEngine(d.Engine()))
	if inOrder(d.Shape(), d.Strides()) {
		copy(Data[T](to), Data[T](d))
	} else {
		kernels.Permute(Data[T](to), Data[T](d), d.Shape(), d.Strides(), l.Interleave)
	}
	return to
}

// NewRoom returns memory that is aligned for any element, for a caller that overwrites all of it. Zeroing would take as long as
// most ops, and a strings.Builder is the only way in the standard library to get memory without that.
func NewRoom(bytes int) []byte {
	var b strings.Builder
	b.Grow(max(bytes, 16)) // smaller blocks are packed without alignment
	b.WriteByte(0)         // an empty string need not point to the memory
	return unsafe.Slice(unsafe.StringData(b.String()), bytes)
}

// newResult returns a tensor with the type, the shape and the engine of t. The caller must overwrite all its elements.
func newResult(t tensor.Tensor) *tensor.Dense {
	memory := NewRoom(t.Shape().TotalSize() * int(t.Dtype().Size()))
	withMemory := func(d tensor.Tensor) { d.(*tensor.Dense).Raw = memory }
	return tensor.NewDense(t.Dtype(), t.Shape().Clone(), tensor.WithEngine(t.Engine()), withMemory)
}

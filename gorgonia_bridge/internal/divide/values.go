package divide

import (
	"reflect"
	"slices"
	"unsafe"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
)

// Conversions between Gorgonia's values and their memory. They copy nothing, and work for any type of element.

// memoryOf returns the elements of a scalar or a flat tensor, and nil for any other value.
func memoryOf(v gorgonia.Value) []byte {
	switch v := v.(type) {
	case *tensor.Dense:
		if engine.IsFlat(v) || (v.IsScalar() && len(v.Raw) == int(v.Dtype().Size())) {
			return v.Raw
		}
	case gorgonia.Scalar:
		return unsafe.Slice((*byte)(reflect.ValueOf(v).UnsafePointer()), v.Dtype().Size())
	}
	return nil
}

// elementsOf is memoryOf, but returns nil unless the value has the type and the size of the node.
func (n *node) elementsOf(v gorgonia.Value) []byte {
	if memory := memoryOf(v); len(memory) == n.bytes() && v.Dtype() == n.dtype {
		return memory
	}
	return nil
}

// copyTo copies a version of the node to its home, unless it was computed there.
func (n *node) copyTo(home []byte, v gorgonia.Value) error {
	elements := memoryOf(v)
	if len(elements) != len(home) || v.Dtype() != n.dtype {
		return n.misfit(v)
	}

	if !isSameMemory(home, elements) {
		copy(home, elements)
	}
	return nil
}

// floats returns the memory of a node of floats as an array.
func (n *node) floats(memory []byte) array.Array { return array.Over(memory, n.elementBytes()) }

// newMemory returns zeros that are aligned for any element.
func newMemory(bytes int) []byte {
	words := make([]uint64, (bytes+7)/8)
	return unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(words))), bytes)
}

func isSameMemory(a, b []byte) bool {
	return len(a) == len(b) && unsafe.SliceData(a) == unsafe.SliceData(b)
}

var withEngine = tensor.WithEngine(engine.Engine{})

// tensorOver returns a tensor with this memory.
func tensorOver(memory []byte, dt tensor.Dtype, shape tensor.Shape) *tensor.Dense {
	return tensor.New(tensor.Of(dt), tensor.WithShape(shape...), withEngine, func(t tensor.Tensor) { t.(*tensor.Dense).Raw = memory })
}

// tensorLike is tensorOver with the type and the shape of another tensor. It takes a fraction of the time of tensor.New.
func tensorLike(model *tensor.Dense, memory []byte) *tensor.Dense {
	axes := model.Dims()
	sizes := slices.Concat([]int(model.Shape()), model.Strides())

	d := *model
	d.AP = tensor.MakeAP(sizes[:axes:axes], sizes[axes:], model.DataOrder(), tensor.NotTriangle)
	d.Raw = memory
	return &d
}

// valueOver is tensorOver, except that it returns a scalar if there is no axis.
func valueOver(memory []byte, dt tensor.Dtype, shape tensor.Shape) gorgonia.Value {
	if len(shape) > 0 {
		return tensorOver(memory, dt, shape)
	}

	switch at := unsafe.Pointer(unsafe.SliceData(memory)); dt {
	case tensor.Float32:
		return (*gorgonia.F32)(at)
	case tensor.Float64:
		return (*gorgonia.F64)(at)
	case tensor.Int:
		return (*gorgonia.I)(at)
	case tensor.Int32:
		return (*gorgonia.I32)(at)
	case tensor.Int64:
		return (*gorgonia.I64)(at)
	case tensor.Byte:
		return (*gorgonia.U8)(at)
	case tensor.Bool:
		return (*gorgonia.B)(at)
	}
	return tensorOver(memory, dt, shape)
}

// scalarOf returns a number as a scalar of this type.
func scalarOf(dt tensor.Dtype, x float64) gorgonia.Value {
	memory := newMemory(int(dt.Size()))
	number := reflect.NewAt(dt.Type, unsafe.Pointer(unsafe.SliceData(memory))).Elem()
	switch {
	case number.CanFloat():
		number.SetFloat(x)
	case number.CanInt():
		number.SetInt(int64(x))
	case number.CanUint():
		number.SetUint(uint64(x))
	}
	return valueOver(memory, dt, nil)
}

// widen copies an array to the beginning of numbers.
func widen(numbers []float64, a array.Array) {
	copy(numbers, a.F64)
	for i, x := range a.F32 {
		numbers[i] = float64(x)
	}
}

// narrow is the inverse of widen.
func narrow(a array.Array, numbers []float64) {
	copy(a.F64, numbers)
	for i := range a.F32 {
		a.F32[i] = float32(numbers[i])
	}
}

func multiply(a array.Array, factor float64) {
	for i := range a.F64 {
		a.F64[i] *= factor
	}
	for i, x := range a.F32 {
		a.F32[i] = float32(factor * float64(x))
	}
}

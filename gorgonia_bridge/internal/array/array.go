// Package array exposes the memory of Gorgonia's values as slices of float32 or float64.
package array

import (
	"fmt"
	"unsafe"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/loop/array"
)

// An Array holds the elements of a value in memory order.
type Array = array.Array

// New returns n zeros of size bytes each, 4 or 8.
func New(size, n int) Array { return array.New(size, n) }

// Over returns memory as elements of size bytes each.
func Over(b []byte, size int) Array { return array.Over(b, size) }

// Of returns the memory of v, not a copy, even for a scalar. If v is not contiguous float32 or
// float64, the error is a predicate, such as "has no value", to which the caller prepends a subject.
func Of(v gorgonia.Value) (Array, error) {
	switch v := v.(type) {
	case *gorgonia.F32:
		return Array{F32: unsafe.Slice((*float32)(v), 1)}, nil
	case *gorgonia.F64:
		return Array{F64: unsafe.Slice((*float64)(v), 1)}, nil
	case *tensor.Dense:
		return ofDense(v)
	case nil:
		return Array{}, fmt.Errorf("has no value")
	}
	return Array{}, fmt.Errorf("is a %T of %v; only float32 and float64 can be trained", v, v.Dtype())
}

func ofDense(d *tensor.Dense) (Array, error) {
	var a Array
	switch d.Dtype() { // Data would allocate
	case tensor.Float32:
		a.F32 = d.Float32s()
	case tensor.Float64:
		a.F64 = d.Float64s()
	default:
		return Array{}, fmt.Errorf("has the element type %v; only float32 and float64 can be trained", d.Dtype())
	}
	if d.RequiresIterator() || a.Len() != d.Shape().TotalSize() {
		return Array{}, fmt.Errorf("is a view %v of %d elements, not contiguous; clone it first", d.Shape(), a.Len())
	}
	return a, nil
}

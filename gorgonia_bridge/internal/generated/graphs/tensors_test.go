package graphs

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// layoutsFor returns the feeds with which a tensor of this shape can be made. Slicing drops an axis of length 1.
func layoutsFor(shape []int) []feed {
	layouts := []feed{whole}
	if len(shape) > 0 && shape[0] > 1 {
		layouts = append(layouts, rows)
	}
	if len(shape) > 0 && shape[len(shape)-1] > 1 {
		layouts = append(layouts, columns, stepped)
	}
	if len(shape) > 1 && sizeOf(shape) > 1 {
		layouts = append(layouts, transposed)
	}
	return layouts
}

// newView returns a tensor with a layout, and the tensor that owns its memory. All elements are 0, also those in gaps.
func newView(dtype tensor.Dtype, shape []int, layout feed) (view, owner *tensor.Dense) {
	ownerShape := slices.Clone(shape)
	ranges := make([]tensor.Slice, len(shape))
	last := len(shape) - 1
	switch layout {
	case rows:
		ownerShape[0] += 3
		ranges[0] = gorgonia.S(2, 2+shape[0])
	case columns:
		ownerShape[last] += 3
		ranges[last] = gorgonia.S(1, 1+shape[last])
	case stepped:
		ownerShape[last] *= 2
		ranges[last] = gorgonia.S(0, 2*shape[last], 2)
	case transposed:
		slices.Reverse(ownerShape)
	}

	owner = tensor.New(tensor.Of(dtype), tensor.WithShape(ownerShape...))
	switch layout {
	case whole:
		return owner, owner
	case transposed:
		check(owner.T())
		return owner, owner
	}
	part, err := owner.Slice(ranges...)
	check(err)
	return part.(*tensor.Dense), owner
}

func denseOf(dtype tensor.Dtype, a array) *tensor.Dense {
	d, _ := newView(dtype, a.shape, whole)
	store(d, a)
	return d
}

func scalarOf(dtype tensor.Dtype, x float64) gorgonia.Value {
	if dtype == tensor.Float32 {
		return gorgonia.NewF32(float32(x))
	}
	return gorgonia.NewF64(x)
}

// valueOf returns a new scalar or a new tensor.
func valueOf(dtype tensor.Dtype, a array) gorgonia.Value {
	if len(a.shape) == 0 {
		return scalarOf(dtype, a.data[0])
	}
	return denseOf(dtype, a)
}

// store overwrites the elements of a value.
func store(v gorgonia.Value, a array) {
	switch v := v.(type) {
	case *gorgonia.F32:
		*v = gorgonia.F32(a.data[0])
	case *gorgonia.F64:
		*v = gorgonia.F64(a.data[0])
	case *tensor.Dense:
		switch v.Dtype() {
		case tensor.Float32:
			scatter(v.Float32s(), offsetsOf(v), a.data)
		case tensor.Float64:
			scatter(v.Float64s(), offsetsOf(v), a.data)
		default:
			scatter(v.Ints(), offsetsOf(v), a.data)
		}
	}
}

// arrayOf copies a value. It returns an array without data for nil.
func arrayOf(v gorgonia.Value) array {
	switch v := v.(type) {
	case *gorgonia.F32:
		return array{data: []float64{float64(*v)}}
	case *gorgonia.F64:
		return array{data: []float64{float64(*v)}}
	case *tensor.Dense:
		shape := slices.Clone(v.Shape())
		switch v.Dtype() {
		case tensor.Float32:
			return array{shape, gather(v.Float32s(), offsetsOf(v))}
		case tensor.Float64:
			return array{shape, gather(v.Float64s(), offsetsOf(v))}
		case tensor.Int:
			return array{shape, gather(v.Ints(), offsetsOf(v))}
		}
	}
	return array{}
}

// offsetsOf returns where the elements of a tensor lie in its memory, in row-major order.
func offsetsOf(d *tensor.Dense) []int {
	shape, strides := d.Shape(), d.Strides()
	offsets := make([]int, sizeOf(shape))
	for i, at := range coordinates(shape) {
		for axis, index := range at {
			if index > 0 {
				offsets[i] += index * strides[min(axis, len(strides)-1)] // a row or a column may have only one stride
			}
		}
	}
	return offsets
}

type number interface{ float32 | float64 | int }

func scatter[T number](memory []T, offsets []int, numbers []float64) {
	for i, at := range offsets {
		memory[at] = T(numbers[i])
	}
}

func gather[T number](memory []T, offsets []int) []float64 {
	numbers := make([]float64, len(offsets))
	for i, at := range offsets {
		numbers[i] = float64(memory[at])
	}
	return numbers
}

package blas

import (
	"slices"
	"sync"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// Engine is Gorgonia's standard engine with faster loops for some operations on
// contiguous tensors: transpose, ≥ with a scalar (half of Rectify), elementwise addition and
// multiplication, and the arithmetic of Gorgonia's solvers. All results are the standard
// engine's, bit for bit, except where the compiler fuses that one's multiply-adds.
// Pass it to a machine with gorgonia.WithEngine, or embed it in place of a
// gorgonia.StandardEngine.
type Engine struct{ gorgonia.StandardEngine }

// IsEngine is for package gorgonia_bridge. It reports whether an engine is Engine, or embeds it.
func IsEngine(e tensor.Engine) bool {
	_, is := e.(interface{ hasFastLoops() })
	return is
}

func (Engine) hasFastLoops() {}

// Transpose moves the elements of a into their new order. The shape and strides of a
// already describe the transposed tensor.
func (e Engine) Transpose(a tensor.Tensor, expStrides []int) error {
	if d := plain(a); d != nil && isPermutation(d.Shape(), d.Strides(), d.DataSize()) {
		switch d.Dtype() {
		case tensor.Float32:
			permuteInPlace(d.Float32s(), d.Shape(), d.Strides(), &loops32)
			return nil
		case tensor.Float64:
			permuteInPlace(d.Float64s(), d.Shape(), d.Strides(), &loops64)
			return nil
		}
	}
	return e.StandardEngine.Transpose(a, expStrides)
}

// plain returns a if it is a dense, row-major, unmasked tensor in host memory, and otherwise nil.
func plain(a tensor.Tensor) *tensor.Dense {
	d, ok := a.(*tensor.Dense)
	if !ok || !d.IsNativelyAccessible() || d.IsMasked() || d.DataOrder().IsColMajor() {
		return nil
	}
	return d
}

// isPermutation reports whether the strides reach each of n elements once, that is,
// whether they are a permutation of those of a row-major tensor.
func isPermutation(shape, strides []int, n int) bool {
	if len(shape) < 2 || len(shape) != len(strides) {
		return false // a vector may have fewer strides than dimensions
	}
	type dim struct{ n, stride int }
	var room [8]dim
	dims := room[:0]
	for i, n := range shape {
		if n > 1 {
			dims = append(dims, dim{n, strides[i]})
		}
	}
	slices.SortFunc(dims, func(a, b dim) int { return a.stride - b.stride })
	next := 1
	for _, d := range dims {
		if d.stride != next {
			return false
		}
		next *= d.n
	}
	return next == n && len(dims) > 1
}

// A scratch is a pool of temporary slices.
type scratch[T float] struct{ pool sync.Pool } // of *[]T

// get returns at least n elements. The caller puts them back into s.pool.
func (s *scratch[T]) get(n int) *[]T {
	r, _ := s.pool.Get().(*[]T)
	if r == nil {
		r = new([]T)
	}
	if len(*r) < n {
		*r = make([]T, n)
	}
	return r
}

// permuteInPlace is permute with one slice as source and destination.
func permuteInPlace[T float](data []T, shape, strides []int, l *loops[T]) {
	room := l.scratch.get(len(data))
	defer l.scratch.pool.Put(room)
	tmp := (*room)[:len(data)]
	permute(tmp, data, shape, strides, l.interleave)
	copy(data, tmp)
}

// GteScalar returns t ≥ s, or s ≥ t, as ones and zeros if so asked by
// tensor.AsSameType.
func (e Engine) GteScalar(t tensor.Tensor, s interface{}, leftTensor bool, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	var to tensor.Tensor
	if bound, ok := scalarOf[float32](s); ok && leftTensor {
		to = loops32.gteScalar(t, bound, opts)
	} else if bound, ok := scalarOf[float64](s); ok && leftTensor {
		to = loops64.gteScalar(t, bound, opts)
	}
	if to == nil {
		return e.StandardEngine.GteScalar(t, s, leftTensor, opts...)
	}
	return to, nil
}

// gteScalar does nothing and returns nil in cases that it leaves to the standard engine.
func (l loops[T]) gteScalar(t tensor.Tensor, bound T, opts []tensor.FuncOpt) tensor.Tensor {
	x := elements[T](t)
	if x == nil {
		return nil
	}

	o := tensor.ParseFuncOpts(opts...)
	to, incr := o.IncrReuse()
	switch {
	case !o.Same() || !o.Safe() || incr:
		return nil
	case to == nil:
		to = tensor.NewDense(t.Dtype(), t.Shape().Clone(), tensor.WithEngine(Engine{}))
	case elements[T](to) == nil || !to.Shape().Eq(t.Shape()):
		return nil
	}
	l.atLeast(data[T](plain(to)), x, bound)
	return to
}

// Add returns a + b. The tape machine adds up gradients and biases with it.
func (e Engine) Add(a, b tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := elementwise(a, b, loops32.add, opts); to != nil {
		return to, nil
	}
	if to := elementwise(a, b, loops64.add, opts); to != nil {
		return to, nil
	}
	return e.StandardEngine.Add(a, b, opts...)
}

// Mul returns the products of the elements of a and b.
func (e Engine) Mul(a, b tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := elementwise(a, b, loops32.mul, opts); to != nil {
		return to, nil
	}
	if to := elementwise(a, b, loops64.mul, opts); to != nil {
		return to, nil
	}
	return e.StandardEngine.Mul(a, b, opts...)
}

// elementwise applies f to a and b, into the destination that the options select. It does
// nothing and returns nil in cases that it leaves to the standard engine.
func elementwise[T float](a, b tensor.Tensor, f func(dst, x, y []T), opts []tensor.FuncOpt) tensor.Tensor {
	x, y := plain(a), plain(b)
	if x == nil || y == nil || elements[T](x) == nil || elements[T](y) == nil || !x.Shape().Eq(y.Shape()) {
		return nil
	}
	o := tensor.ParseFuncOpts(opts...)
	reuse, incr := o.IncrReuse()
	to := x
	switch {
	case incr:
		return nil
	case reuse != nil:
		if to = plain(reuse); to == nil || elements[T](to) == nil || !to.Shape().Eq(x.Shape()) {
			return nil
		}
	case o.Safe():
		to = tensor.NewDense(x.Dtype(), x.Shape().Clone(), tensor.WithEngine(x.Engine()))
	}
	f(data[T](to), data[T](x), data[T](y))
	return to
}

// scalarOf returns the value of a number, of one of Gorgonia's scalars, or of a tensor that is a scalar.
func scalarOf[T float](s any) (T, bool) {
	switch v := s.(type) {
	case *gorgonia.F32:
		return T(*v), sizeOf[T]() == 4
	case *gorgonia.F64:
		return T(*v), sizeOf[T]() == 8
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

// contiguous returns the elements of v in row-major order, copying them if necessary. It checks
// the strides itself, because the tensor's own check only detects gaps.
func contiguous[T float](v *tensor.Dense) []T {
	memory, shape, strides := data[T](v), v.Shape(), v.Strides()
	if inOrder(shape, strides) {
		return memory[:shape.TotalSize()]
	}
	ordered := make([]T, shape.TotalSize())
	permute(ordered, memory, shape, strides, plainInterleave[T])
	return ordered
}

// permute copies a strided tensor to dst in row-major order. Element (i, j, …) is at
// src[i*strides[0] + j*strides[1] + …].
func permute[T float](dst, src []T, shape, strides []int, interleave interleaver[T]) {
	var room [2][8]int
	shape, strides = mergeDims(shape, strides, room[0][:0], room[1][:0])
	walk(dst, src, shape, strides, interleave)
}

// mergeDims drops dimensions of size 1, and merges neighbours that are contiguous in memory.
func mergeDims(shape, strides, newShape, newStrides []int) ([]int, []int) {
	for i, n := range shape {
		last := len(newShape) - 1
		switch {
		case n == 1:
		case last >= 0 && newStrides[last] == n*strides[i]:
			newShape[last] *= n
			newStrides[last] = strides[i]
		default:
			newShape, newStrides = append(newShape, n), append(newStrides, strides[i])
		}
	}
	return newShape, newStrides
}

// walk is the recursion of permute. It ends in a strided copy or a matrix transpose.
func walk[T float](dst, src []T, shape, strides []int, interleave interleaver[T]) {
	switch {
	case len(shape) == 0:
		dst[0] = src[0]
	case len(shape) == 1:
		gather(dst[:shape[0]], src, strides[0])
	case len(shape) == 2 && strides[0] == 1:
		interleave(shape[0], shape[1], src, strides[1], dst, shape[1], 1)
	case len(shape) == 2 && strides[1] == 1:
		for i, width := 0, shape[1]; i < shape[0]; i++ {
			copy(dst[i*width:][:width], src[i*strides[0]:][:width])
		}
	default:
		each := len(dst) / shape[0]
		for i := range shape[0] {
			walk(dst[i*each:][:each], src[i*strides[0]:], shape[1:], strides[1:], interleave)
		}
	}
}

func gather[T float](dst, src []T, stride int) {
	if stride == 1 {
		copy(dst, src)
		return
	}
	for i := range dst {
		dst[i] = src[i*stride]
	}
}

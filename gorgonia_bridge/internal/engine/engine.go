package engine

import (
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// Engine is blas.Engine.
type Engine struct{ gorgonia.StandardEngine }

// IsEngine reports whether an engine is Engine, or embeds it.
func IsEngine(e tensor.Engine) bool {
	_, is := e.(interface{ hasFastLoops() })
	return is
}

// hasFastLoops is the mark that IsEngine looks for.
func (Engine) hasFastLoops() {}

// Transpose moves the elements of a into their new order. The shape and strides of a
// already describe the transposed tensor.
func (e Engine) Transpose(a tensor.Tensor, expStrides []int) error {
	if d := plain(a); d != nil && isPermutation(d.Shape(), d.Strides(), d.DataSize()) {
		switch d.Dtype() {
		case tensor.Float32:
			permuteInPlace(d.Float32s(), d.Shape(), d.Strides(), &kernels.Loops32)
			return nil
		case tensor.Float64:
			permuteInPlace(d.Float64s(), d.Shape(), d.Strides(), &kernels.Loops64)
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

// permuteInPlace is permute with one slice as source and destination.
func permuteInPlace[T float](data []T, shape, strides []int, l *kernels.Loops[T]) {
	room := l.Scratch.Get(len(data))
	defer l.Scratch.Put(room)
	tmp := (*room)[:len(data)]
	kernels.Permute(tmp, data, shape, strides, l.Interleave)
	copy(data, tmp)
}

// GteScalar returns t ≥ s, or s ≥ t, as ones and zeros if so asked by
// tensor.AsSameType.
func (e Engine) GteScalar(t tensor.Tensor, s interface{}, leftTensor bool, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	var to tensor.Tensor
	if bound, ok := ScalarOf[float32](s); ok && leftTensor {
		to = gteScalar(&kernels.Loops32, t, bound, opts)
	} else if bound, ok := ScalarOf[float64](s); ok && leftTensor {
		to = gteScalar(&kernels.Loops64, t, bound, opts)
	}
	if to == nil {
		return e.StandardEngine.GteScalar(t, s, leftTensor, opts...)
	}
	return to, nil
}

// gteScalar does nothing and returns nil in cases that it leaves to the standard engine.
func gteScalar[T float](l *kernels.Loops[T], t tensor.Tensor, bound T, opts []tensor.FuncOpt) tensor.Tensor {
	x := Elements[T](t)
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
	case Elements[T](to) == nil || !to.Shape().Eq(t.Shape()):
		return nil
	}
	l.AtLeast(Data[T](plain(to)), x, bound)
	return to
}

// Add returns a + b. The tape machine adds up gradients and biases with it.
func (e Engine) Add(a, b tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := elementwise(a, b, kernels.Loops32.Add, opts); to != nil {
		return to, nil
	}
	if to := elementwise(a, b, kernels.Loops64.Add, opts); to != nil {
		return to, nil
	}
	return e.StandardEngine.Add(a, b, opts...)
}

// Mul returns the products of the elements of a and b.
func (e Engine) Mul(a, b tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := elementwise(a, b, kernels.Loops32.Mul, opts); to != nil {
		return to, nil
	}
	if to := elementwise(a, b, kernels.Loops64.Mul, opts); to != nil {
		return to, nil
	}
	return e.StandardEngine.Mul(a, b, opts...)
}

// elementwise applies f to a and b, into the destination that the options select. It does
// nothing and returns nil in cases that it leaves to the standard engine.
func elementwise[T float](a, b tensor.Tensor, f func(dst, x, y []T), opts []tensor.FuncOpt) tensor.Tensor {
	x, y := plain(a), plain(b)
	if x == nil || y == nil || Elements[T](x) == nil || Elements[T](y) == nil || !x.Shape().Eq(y.Shape()) {
		return nil
	}
	o := tensor.ParseFuncOpts(opts...)
	reuse, incr := o.IncrReuse()
	to := x
	switch {
	case incr:
		return nil
	case reuse != nil:
		if to = plain(reuse); to == nil || Elements[T](to) == nil || !to.Shape().Eq(x.Shape()) {
			return nil
		}
	case o.Safe():
		to = newResult(x)
	}
	combine(f, Data[T](to), Data[T](x), Data[T](y))
	return to
}

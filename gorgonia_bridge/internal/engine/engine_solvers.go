package engine

import (
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// Gorgonia's solvers compute with the engine of the weights, one operation on whole tensors after another. This file has
// those operations, for a program that calls such a solver directly. Each handles the forms in which the solvers call it.

// MulScalar returns t times s.
func (e Engine) MulScalar(t tensor.Tensor, s interface{}, leftTensor bool, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(mulScalar(&kernels.Loops32, t, s, opts), mulScalar(&kernels.Loops64, t, s, opts)); to != nil {
		return to, nil
	}
	return e.StandardEngine.MulScalar(t, s, leftTensor, opts...)
}

// AddScalar returns t plus s.
func (e Engine) AddScalar(t tensor.Tensor, s interface{}, leftTensor bool, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(addScalar(&kernels.Loops32, t, s, opts), addScalar(&kernels.Loops64, t, s, opts)); to != nil {
		return to, nil
	}
	return e.StandardEngine.AddScalar(t, s, leftTensor, opts...)
}

// Sub returns a - b.
func (e Engine) Sub(a, b tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(inPlace(a, b, kernels.Loops32.Sub, opts), inPlace(a, b, kernels.Loops64.Sub, opts)); to != nil {
		return to, nil
	}
	return e.StandardEngine.Sub(a, b, opts...)
}

// Div returns the quotients of the elements of a and b.
func (e Engine) Div(a, b tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(inPlace(a, b, kernels.Loops32.DivOrInf, opts), inPlace(a, b, kernels.Loops64.DivOrInf, opts)); to != nil {
		return to, nil
	}
	return e.StandardEngine.Div(a, b, opts...)
}

// Square returns the squares of the elements.
func (e Engine) Square(a tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := applyNamed("square", a, opts); to != nil {
		return to, nil
	}
	return e.StandardEngine.Square(a, opts...)
}

// Sqrt returns the square roots of the elements.
func (e Engine) Sqrt(a tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := applyNamed("sqrt", a, opts); to != nil {
		return to, nil
	}
	return e.StandardEngine.Sqrt(a, opts...)
}

// InvSqrt returns 1 over the square root of each element.
func (e Engine) InvSqrt(a tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := applyNamed("invSqrt", a, opts); to != nil {
		return to, nil
	}
	return e.StandardEngine.InvSqrt(a, opts...)
}

// Sign returns -1 for the negative elements and 1 for the positive ones.
func (e Engine) Sign(a tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(apply(a, kernels.Loops32.Sign, opts), apply(a, kernels.Loops64.Sign, opts)); to != nil {
		return to, nil
	}
	return e.StandardEngine.Sign(a, opts...)
}

// Clamp limits the elements to a range.
func (e Engine) Clamp(a tensor.Tensor, lowest, highest interface{}, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(clip(&kernels.Loops32, a, lowest, highest, opts), clip(&kernels.Loops64, a, lowest, highest, opts)); to != nil {
		return to, nil
	}
	return e.StandardEngine.Clamp(a, lowest, highest, opts...)
}

// The functions below do nothing and return nil in the cases that they leave to the standard engine.

// firstOf returns the result for one element type. That for the other is nil.
func firstOf(a, b *tensor.Dense) *tensor.Dense {
	if a != nil {
		return a
	}
	return b
}

// destination returns the tensor that the options select for a result like t. adds is set if the result is added to it.
func destination[T float](t tensor.Tensor, opts []tensor.FuncOpt) (to *tensor.Dense, adds bool) {
	if len(Elements[T](t)) < 2 || t.RequiresIterator() {
		return nil, false
	}

	o := tensor.ParseFuncOpts(opts...)
	switch given, incr := o.IncrReuse(); {
	case incr && Elements[T](given) != nil && given.Shape().Eq(t.Shape()) && !given.RequiresIterator():
		return plain(given), true
	case given != nil:
		return nil, false
	case o.Safe():
		return newResult(t), false
	}
	return plain(t), false
}

func mulScalar[T float](l *kernels.Loops[T], t tensor.Tensor, s any, opts []tensor.FuncOpt) *tensor.Dense {
	factor, isNumber := s.(T)
	if !isNumber {
		return nil
	}

	to, adds := destination[T](t, opts)
	switch {
	case to == nil:
	case adds:
		mulAdd := func(sum, x, factors []T) { l.MulAdd(sum, x, factors, sum) }
		transform(func(sum, x []T) { l.WithScalar(mulAdd, sum, x, factor) }, Data[T](to), Elements[T](t))
	default:
		transform(func(dst, x []T) { l.Scale(dst, x, factor) }, Data[T](to), Elements[T](t))
	}
	return to
}

func addScalar[T float](l *kernels.Loops[T], t tensor.Tensor, s any, opts []tensor.FuncOpt) *tensor.Dense {
	term, isNumber := s.(T)
	if !isNumber {
		return nil
	}

	to, adds := destination[T](t, opts)
	if to == nil || adds {
		return nil
	}
	transform(func(dst, x []T) { l.Shift(dst, x, term) }, Data[T](to), Elements[T](t))
	return to
}

// inPlace applies f to a and b if the result is to overwrite a.
func inPlace[T float](a, b tensor.Tensor, f func(dst, x, y []T), opts []tensor.FuncOpt) *tensor.Dense {
	y := Elements[T](b)
	if y == nil || !a.Shape().Eq(b.Shape()) || b.RequiresIterator() || tensor.ParseFuncOpts(opts...).Safe() {
		return nil
	}

	to, adds := destination[T](a, opts)
	if to == nil || adds {
		return nil
	}
	combine(f, Data[T](to), Data[T](to), y)
	return to
}

// clip is for a range around 0.
func clip[T float](l *kernels.Loops[T], a tensor.Tensor, lowest, highest any, opts []tensor.FuncOpt) *tensor.Dense {
	bound, _ := highest.(T)
	if !(bound > 0) || lowest != any(-bound) {
		return nil
	}
	return apply(a, func(dst, x []T) { l.Clip(dst, x, bound) }, opts)
}

func applyNamed(name string, a tensor.Tensor, opts []tensor.FuncOpt) *tensor.Dense {
	return firstOf(apply(a, kernels.Loops32.Functions[name], opts), apply(a, kernels.Loops64.Functions[name], opts))
}

// apply applies f to the elements, unless f is nil.
func apply[T float](a tensor.Tensor, f func(dst, x []T), opts []tensor.FuncOpt) *tensor.Dense {
	if f == nil {
		return nil
	}

	to, adds := destination[T](a, opts)
	if to == nil || adds {
		return nil
	}
	transform(f, Data[T](to), Elements[T](a))
	return to
}

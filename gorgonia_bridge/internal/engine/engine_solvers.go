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

// Div returns the quotients of the elements of a and b.
func (e Engine) Div(a, b tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(divInPlace(&kernels.Loops32, a, b, opts), divInPlace(&kernels.Loops64, a, b, opts)); to != nil {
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
		return tensor.NewDense(t.Dtype(), t.Shape().Clone(), tensor.WithEngine(t.Engine())), false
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
		l.WithScalar(mulAdd, Data[T](to), Elements[T](t), factor)
	default:
		l.Scale(Data[T](to), Elements[T](t), factor)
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
	l.WithScalar(l.Add, Data[T](to), Elements[T](t), term)
	return to
}

func divInPlace[T float](l *kernels.Loops[T], a, b tensor.Tensor, opts []tensor.FuncOpt) *tensor.Dense {
	divisors := Elements[T](b)
	if divisors == nil || !a.Shape().Eq(b.Shape()) || b.RequiresIterator() || tensor.ParseFuncOpts(opts...).Safe() {
		return nil
	}

	to, adds := destination[T](a, opts)
	if to == nil || adds {
		return nil
	}
	l.DivOrInf(Data[T](to), Data[T](to), divisors)
	return to
}

func applyNamed(name string, a tensor.Tensor, opts []tensor.FuncOpt) *tensor.Dense {
	return firstOf(applyFunction(&kernels.Loops32, name, a, opts), applyFunction(&kernels.Loops64, name, a, opts))
}

func applyFunction[T float](l *kernels.Loops[T], name string, a tensor.Tensor, opts []tensor.FuncOpt) *tensor.Dense {
	f := l.Functions[name]
	if f == nil {
		return nil
	}

	to, adds := destination[T](a, opts)
	if to == nil || adds {
		return nil
	}
	f(Data[T](to), Elements[T](a))
	return to
}

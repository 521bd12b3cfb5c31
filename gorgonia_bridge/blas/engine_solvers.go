package blas

import "gorgonia.org/tensor"

// Gorgonia's solvers compute with the engine of the weights, one operation on whole tensors after another. This file has
// those operations, for a program that calls such a solver directly. Each handles the forms in which the solvers call it.

// MulScalar returns t times s.
func (e Engine) MulScalar(t tensor.Tensor, s interface{}, leftTensor bool, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(loops32.mulScalar(t, s, opts), loops64.mulScalar(t, s, opts)); to != nil {
		return to, nil
	}
	return e.StandardEngine.MulScalar(t, s, leftTensor, opts...)
}

// AddScalar returns t plus s.
func (e Engine) AddScalar(t tensor.Tensor, s interface{}, leftTensor bool, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(loops32.addScalar(t, s, opts), loops64.addScalar(t, s, opts)); to != nil {
		return to, nil
	}
	return e.StandardEngine.AddScalar(t, s, leftTensor, opts...)
}

// Div returns the quotients of the elements of a and b.
func (e Engine) Div(a, b tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := firstOf(loops32.divInPlace(a, b, opts), loops64.divInPlace(a, b, opts)); to != nil {
		return to, nil
	}
	return e.StandardEngine.Div(a, b, opts...)
}

// Square returns the squares of the elements.
func (e Engine) Square(a tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := applyFunction("square", a, opts); to != nil {
		return to, nil
	}
	return e.StandardEngine.Square(a, opts...)
}

// Sqrt returns the square roots of the elements.
func (e Engine) Sqrt(a tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := applyFunction("sqrt", a, opts); to != nil {
		return to, nil
	}
	return e.StandardEngine.Sqrt(a, opts...)
}

// InvSqrt returns 1 over the square root of each element.
func (e Engine) InvSqrt(a tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if to := applyFunction("invSqrt", a, opts); to != nil {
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
	if len(elements[T](t)) < 2 || t.RequiresIterator() {
		return nil, false
	}

	o := tensor.ParseFuncOpts(opts...)
	switch given, incr := o.IncrReuse(); {
	case incr && elements[T](given) != nil && given.Shape().Eq(t.Shape()) && !given.RequiresIterator():
		return plain(given), true
	case given != nil:
		return nil, false
	case o.Safe():
		return tensor.NewDense(t.Dtype(), t.Shape().Clone(), tensor.WithEngine(t.Engine())), false
	}
	return plain(t), false
}

func (l loops[T]) mulScalar(t tensor.Tensor, s any, opts []tensor.FuncOpt) *tensor.Dense {
	factor, isNumber := s.(T)
	if !isNumber {
		return nil
	}

	to, adds := destination[T](t, opts)
	switch {
	case to == nil:
	case adds:
		mulAdd := func(sum, x, factors []T) { l.mulAdd(sum, x, factors, sum) }
		l.withScalar(mulAdd, data[T](to), elements[T](t), factor)
	default:
		l.scale(data[T](to), elements[T](t), factor)
	}
	return to
}

func (l loops[T]) addScalar(t tensor.Tensor, s any, opts []tensor.FuncOpt) *tensor.Dense {
	term, isNumber := s.(T)
	if !isNumber {
		return nil
	}

	to, adds := destination[T](t, opts)
	if to == nil || adds {
		return nil
	}
	l.withScalar(l.add, data[T](to), elements[T](t), term)
	return to
}

func (l loops[T]) divInPlace(a, b tensor.Tensor, opts []tensor.FuncOpt) *tensor.Dense {
	divisors := elements[T](b)
	if divisors == nil || !a.Shape().Eq(b.Shape()) || b.RequiresIterator() || tensor.ParseFuncOpts(opts...).Safe() {
		return nil
	}

	to, adds := destination[T](a, opts)
	if to == nil || adds {
		return nil
	}
	l.divOrInf(data[T](to), data[T](to), divisors)
	return to
}

func applyFunction(name string, a tensor.Tensor, opts []tensor.FuncOpt) *tensor.Dense {
	return firstOf(loops32.applyFunction(name, a, opts), loops64.applyFunction(name, a, opts))
}

func (l loops[T]) applyFunction(name string, a tensor.Tensor, opts []tensor.FuncOpt) *tensor.Dense {
	f := l.functions[name]
	if f == nil {
		return nil
	}

	to, adds := destination[T](a, opts)
	if to == nil || adds {
		return nil
	}
	f(data[T](to), elements[T](a))
	return to
}

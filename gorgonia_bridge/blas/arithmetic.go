package blas

import (
	"math"
	"reflect"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// Fast versions of Gorgonia's arithmetic ops: elementwise operators, sums and softmax.
// Each method of loops returns a compute function, which Refit installs in a tape machine in place of
// the op. A compute function returns nil for operands that it cannot handle, and Gorgonia's op runs.

// Binary operators, as Gorgonia numbers them.
const (
	plus uint64 = iota
	minus
	times
	divide
	power
	less
	greater
	atMost
	atLeast
)

// binaryOp applies an operator to two tensors, or to a tensor and a scalar. same is Gorgonia's
// retSame: a comparison yields ones and zeros of the operands' type, not bools.
func (l loops[T]) binaryOp(operator uint64, same bool) compute {
	arithmetic := l.arithmetic(operator)
	compare := map[uint64]func(dst, x []T, bound T){less: l.below, greater: l.above, atMost: l.atMost, atLeast: l.atLeast}[operator]

	// The loops read these variables, which each pass sets.
	var f func(dst, x, y []T)
	var left, right T
	swapped := func(dst, x, y []T) { f(dst, y, x) }
	onTensors := inParts(func(dst, x, y []T) { f(dst, x, y) })
	withLeft := inParts(func(dst, y, _ []T) { l.withScalar(swapped, dst, y, left) })
	withRight := inParts(func(dst, x, _ []T) { l.withScalar(f, dst, x, right) })
	if compare != nil {
		withRight = inParts(func(dst, x, _ []T) { compare(dst, x, right) })
	}

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		if operator > power && !same {
			return nil // the result is a tensor of bools
		}

		x, y := elements[T](in[0]), elements[T](in[1])
		var isLeftScalar, isRightScalar bool
		left, isLeftScalar = scalarOf[T](in[0])
		right, isRightScalar = scalarOf[T](in[1])

		// Gorgonia has two loops that divide by a tensor, and they treat 0 differently. A solver can clip an
		// infinity but not a NaN, so the choice matters.
		f = arithmetic
		if operator == divide && !isRightScalar && !s.wasInPlace {
			f = l.divOrInf
		}

		to := s.output()
		switch dst := data[T](to); {
		case f != nil && len(x) == len(dst) && y != nil && in[0].Shape().Eq(in[1].Shape()):
			onTensors(dst, x, y)
		case f != nil && isLeftScalar && len(y) == len(dst):
			withLeft(dst, y, y)
		case (f != nil || compare != nil) && len(x) == len(dst) && isRightScalar:
			withRight(dst, x, x)
		default:
			v, err := s.Op.(gorgonia.UsePreallocDoer).UsePreallocDo(to, in...)
			if err != nil || !s.fits(v.(*tensor.Dense)) {
				return nil
			}
			return v
		}
		return to
	}
}

// arithmetic returns the loop for an operator, or nil.
func (l loops[T]) arithmetic(operator uint64) func(dst, x, y []T) {
	return map[uint64]func(dst, x, y []T){plus: l.add, minus: l.sub, times: l.mul, divide: l.div}[operator]
}

// chunk is the length of a temporary operand, which stays in the L1 cache.
const chunk = 256

// withScalar applies f to x and a scalar, which it repeats in a block.
func (l loops[T]) withScalar(f func(dst, x, y []T), dst, x []T, y T) {
	room := l.scratch.get(chunk)
	defer l.scratch.pool.Put(room)

	block := (*room)[:min(len(x), chunk)]
	fill(block, y)
	withBlock(f, dst, x, block)
}

// function applies the unary function that Gorgonia knows by this name.
func (l loops[T]) function(name string) compute {
	f := l.functions[name]
	apply := inParts(func(dst, x, _ []T) { f(dst, x) })

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		x := elements[T](in[0])
		if f == nil || !s.matches(len(x)) {
			return unary(s, in)
		}

		to := s.output()
		apply(data[T](to), x, x)
		return to
	}
}

// sum reduces along the given axes. It returns nil unless they are consecutive.
func (l loops[T]) sum(axes reflect.Value) compute {
	if axes.Len() == 0 {
		return nil
	}
	first := int(axes.Index(0).Int())
	for i := range axes.Len() {
		if int(axes.Index(i).Int()) != first+i {
			return nil
		}
	}
	next := first + axes.Len()
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		x := elements[T](in[0])
		if x == nil {
			return nil
		}
		shape := in[0].Shape()
		n, inner := shape[first:next].TotalSize(), shape[next:].TotalSize()
		if s.shape.Dims() == 0 {
			return scalar(total(x))
		}
		to := s.output()
		for dst := data[T](to); len(dst) > 0; dst = dst[inner:] {
			if inner == 1 {
				dst[0] = total(x[:n])
				x = x[n:]
				continue
			}
			copy(dst[:inner], x)
			for i := 1; i < n; i++ {
				l.add(dst[:inner], dst[:inner], x[i*inner:][:inner])
			}
			x = x[n*inner:]
		}
		return to
	}
}

// total sums x, with eight accumulators so that the additions can overlap.
func total[T float](x []T) T {
	var s0, s1, s2, s3, s4, s5, s6, s7 T
	for ; len(x) >= 8; x = x[8:] {
		s0 += x[0]
		s1 += x[1]
		s2 += x[2]
		s3 += x[3]
		s4 += x[4]
		s5 += x[5]
		s6 += x[6]
		s7 += x[7]
	}
	for _, v := range x {
		s0 += v
	}
	return (s0 + s1 + (s2 + s3)) + (s4 + s5 + (s6 + s7))
}

func scalar[T float](x T) gorgonia.Value {
	if v, ok := any(x).(float32); ok {
		return gorgonia.NewF32(v)
	}
	return gorgonia.NewF64(float64(x))
}

// lastAxis reports whether an axis of Gorgonia's softmax is the last one.
func lastAxis(axis int, shape tensor.Shape) bool {
	last := shape.Dims() - 1
	return shape[last] > 1 && (axis == -1 || axis == last)
}

// exponents is how many exponentials are computed at a time, in a separate buffer: the result may
// overwrite the operand.
const exponents = 64

// softMax computes the probabilities of each row, or their logarithms.
func (l loops[T]) softMax(axis int, log bool) compute {
	room := make([]T, exponents)
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		x := elements[T](in[0])
		if x == nil || !lastAxis(axis, s.shape) {
			return nil
		}
		to := s.output()
		width := s.shape[s.shape.Dims()-1]
		for y := data[T](to); len(y) > 0; x, y = x[width:], y[width:] {
			l.softMaxRow(y[:width], x[:width], room, log)
		}
		return to
	}
}

// largestOf skips a NaN, unless it is the first element.
func largestOf[T float](x []T) T {
	largest := x[0]
	for _, v := range x {
		if v > largest {
			largest = v
		}
	}
	return largest
}

func (l loops[T]) softMaxRow(y, x, room []T, log bool) {
	largest := largestOf(x)
	var sum T
	for at := 0; at < len(x); at += len(room) {
		part := x[at:min(at+len(room), len(x))]
		e := room[:len(part)]
		l.exp(e, part, largest)
		sum += total(e)
		if !log {
			copy(y[at:], e)
		}
	}
	if log {
		largest += T(math.Log(float64(sum)))
		for i, v := range x {
			y[i] = v - largest
		}
		return
	}
	share := 1 / sum
	for i := range y {
		y[i] *= share
	}
}

// softMaxGradient computes the gradient of the operand of softMax from the result
// and its gradient.
func (l loops[T]) softMaxGradient(axis int, log bool) compute {
	room := make([]T, exponents)
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		y, dy := elements[T](in[1]), elements[T](in[2])
		if y == nil || dy == nil || !lastAxis(axis, s.shape) {
			return nil
		}
		to := s.output()
		width := s.shape[s.shape.Dims()-1]
		for dx := data[T](to); len(dx) > 0; dx, y, dy = dx[width:], y[width:], dy[width:] {
			l.softMaxRowGradient(dx[:width], y[:width], dy[:width], room, log)
		}
		return to
	}
}

func (l loops[T]) softMaxRowGradient(dx, y, dy, room []T, log bool) {
	if log {
		sum := total(dy)
		for at := 0; at < len(y); at += len(room) {
			part := y[at:min(at+len(room), len(y))]
			l.exp(room[:len(part)], part, 0)
			for i, e := range room[:len(part)] {
				dx[at+i] = dy[at+i] - T(e*sum)
			}
		}
		return
	}
	sum := l.dot(dy, y)
	for i, v := range dy {
		dx[i] = (v - sum) * y[i]
	}
}

// exp32 returns eˣ for x ≤ 0 to within 2 ulp, as 2ⁿ·eʳ with |r| ≤ ln(2)/2. Subnormal results
// are flushed to 0. Products are rounded before they are added (no FMA), to match the assembly.
func exp32(x float32) float32 {
	const (
		perLn2  = 1 / math.Ln2
		ln2High = 0.693359375 // few bits, so that times n it is exact
		ln2Low  = math.Ln2 - ln2High
		whole   = 3 << 22 // adding this rounds a float32 to an integer
	)
	switch {
	case x < -87.33654:
		return 0
	case x != x:
		return x
	}
	n := float32(float32(x*perLn2)+whole) - whole
	r := x - float32(n*ln2High) - float32(n*ln2Low)
	p := float32(r * (1. / 5040))
	for _, c := range [...]float32{1. / 720, 1. / 120, 1. / 24, 1. / 6, 1. / 2, 1} {
		p = float32(r * (c + p))
	}
	return (1 + p) * math.Float32frombits(uint32(int32(n)+127)<<23)
}

func computeBroadcast(b broadcast, dt tensor.Dtype) compute {
	if dt == tensor.Float32 {
		return loops32.broadcast(b)
	}
	return loops64.broadcast(b)
}

// broadcast adds or multiplies by the smaller operand without expanding it to the full size.
func (l loops[T]) broadcast(b broadcast) compute {
	f := l.arithmetic(b.operator)
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		room := l.scratch.get(b.block())
		defer l.scratch.pool.Put(room)
		block := (*room)[:b.block()]
		spread(b.channelLayout, block, contiguous[T](in[1].(*tensor.Dense))[:b.size])

		to := s.output()
		withBlock(f, data[T](to), contiguous[T](in[0].(*tensor.Dense)), block)
		return to
	}
}

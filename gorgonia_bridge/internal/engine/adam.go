package engine

import (
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// Gorgonia's Adam clones each gradient four times, and then goes over the clones in eleven operations. For a dense model that takes
// as long as the pass. But its two moments are tensors that nothing else computes with. So if these have an engine of their own, a
// call of that engine is certain to come from this place in AdamSolver.Step, where t is a clone of the gradient g:
//
//	t += m·β₁                    recorded
//	g += v·β₂                    recorded; t and g lose their memory, so the next three clones cost nothing
//	m, v = t, clone(g)
//	a, b = clone(t), clone(g)
//	a *= c₁; b *= c₂; b = √b     recorded
//	b += ε; a *= -η              recorded
//	a /= b                       computes it all in one loop, and returns the memory
//	w += a
//
// The operations are the same, and so are the bits of the results.

// leastFused is the length of the smallest tensor that gains from this.
const leastFused = 1024

// FuseAdam takes the two moments that a gorgonia.AdamSolver has for one parameter, between two of its steps. It lasts until somebody
// else replaces them.
func FuseAdam(moments *[2]gorgonia.Value) {
	m, isDense := moments[0].(*tensor.Dense)
	if !isDense || m.Size() < leastFused {
		return
	}

	switch e := m.Engine().(type) {
	case *adam[float32]:
		if e.moments == moments {
			return
		}
	case *adam[float64]:
		if e.moments == moments {
			return
		}
	}
	fuseAdam(&kernels.Loops32, moments)
	fuseAdam(&kernels.Loops64, moments)
}

func fuseAdam[T float](l *kernels.Loops[T], moments *[2]gorgonia.Value) {
	if Elements[T](moments[0]) != nil && l.FinishAdam != nil {
		tensor.WithEngine(&adam[T]{loops: l, moments: moments})(moments[0].(*tensor.Dense))
	}
}

// An adam is the engine of the first moment of one parameter, and during a step that of the other tensors above.
type adam[T float] struct {
	Engine
	loops   *kernels.Loops[T]
	moments *[2]gorgonia.Value

	// step is valid while isRecording is set.
	step        adamStep[T]
	isRecording bool
}

type adamStep[T float] struct {
	// numbers has those of the recorded operations, in their order.
	numbers []T

	t, g *tensor.Dense
	// These have the memory of the four tensors, and the engine that g had.
	ofM, ofV, ofT, ofG []byte
	engineOfG          tensor.Engine
}

// MulScalar begins the recording, unless a tensor has gaps or another shape.
func (e *adam[T]) MulScalar(x tensor.Tensor, number any, isLeft bool, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	s := &e.step
	sum, _ := tensor.ParseFuncOpts(opts...).IncrReuse()
	switch {
	case e.isRecording && len(s.numbers) == 1:
		e.takeMemory(sum.(*tensor.Dense))
	case e.isRecording:
	case sum != nil && x == e.moments[0] && e.fits(sum) && e.fits(e.moments[1]):
		v := e.moments[1].(*tensor.Dense)
		*s = adamStep[T]{numbers: s.numbers[:0], t: sum.(*tensor.Dense), ofM: x.(*tensor.Dense).Raw, ofV: v.Raw}
		e.isRecording = true
		tensor.WithEngine(e)(v)
	default:
		return e.Engine.MulScalar(x, number, isLeft, opts...)
	}

	s.numbers = append(s.numbers, number.(T))
	return x, nil
}

func (e *adam[T]) fits(v gorgonia.Value) bool {
	m := e.moments[0].(*tensor.Dense)
	return Elements[T](v) != nil && IsFlat(v.(*tensor.Dense)) && IsFlat(m) && v.Shape().Eq(m.Shape())
}

func (e *adam[T]) takeMemory(g *tensor.Dense) {
	s := &e.step
	s.g, s.engineOfG = g, g.Engine()
	s.ofT, s.ofG = s.t.Raw, g.Raw

	for _, d := range [...]*tensor.Dense{s.t, g} {
		d.Raw = nil
		tensor.WithEngine(e)(d)
	}
}

func (e *adam[T]) AddScalar(x tensor.Tensor, number any, isLeft bool, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if !e.isRecording {
		return e.Engine.AddScalar(x, number, isLeft, opts...)
	}
	e.step.numbers = append(e.step.numbers, number.(T))
	return x, nil
}

func (e *adam[T]) Sqrt(x tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if !e.isRecording {
		return e.Engine.Sqrt(x, opts...)
	}
	return x, nil
}

// Div ends the recording. The new moments get the memory of the old ones, and the quotient that of t.
func (e *adam[T]) Div(a, b tensor.Tensor, opts ...tensor.FuncOpt) (tensor.Tensor, error) {
	if !e.isRecording {
		return e.Engine.Div(a, b, opts...)
	}

	s := &e.step
	m, v, quotient := s.t, e.moments[1].(*tensor.Dense), a.(*tensor.Dense)
	m.Raw, v.Raw, quotient.Raw, s.g.Raw = s.ofM, s.ofV, s.ofT, s.ofG
	tensor.WithEngine(s.engineOfG)(s.g)

	const cost = 3 * kernels.ElementCost
	kernels.InPieces(m.Size(), cost, func(lo, hi int) {
		e.loops.FinishAdam(Data[T](m)[lo:hi], Data[T](v)[lo:hi], Data[T](quotient)[lo:hi], Data[T](s.g)[lo:hi], (*[6]T)(s.numbers))
	})

	e.isRecording = false
	*s = adamStep[T]{numbers: s.numbers}
	return a, nil
}

package blas

import (
	"math"
	"math/rand/v2"
	"reflect"

	"gorgonia.org/gorgonia"
)

// dropout zeroes elements at random, and scales the others up. It reads the op's training flag in every pass,
// since that may change.
//
// The op's own generator takes a lock for each number. Gorgonia seeds it from the clock, so no program can depend on
// its numbers, and a faster one replaces it.
func (l loops[T]) dropout(op reflect.Value) compute {
	keep := 1 - op.FieldByName("probability").Float()
	training := expose(op.FieldByName("isTraining")).Addr().Interface().(*bool)
	random := rand.NewPCG(rand.Uint64(), rand.Uint64())
	gates := make([]T, chunk)

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		x := elements[T](in[0])
		if !s.matches(len(x)) {
			return nil
		}

		to := s.output()
		y := data[T](to)
		if !*training || keep == 1 {
			copy(y, x)
			return to
		}

		for at := 0; at < len(x); at += chunk {
			drawGates(gates, random, keep)
			l.divideWhere(y[at:], x[at:min(at+chunk, len(x))], gates, T(keep))
		}
		return to
	}
}

// drawGates sets each of an even number of gates to -1 with the probability keep, and else to 0.
// The sign of a difference takes the place of a branch, which would be unpredictable.
func drawGates[T float](gates []T, random *rand.PCG, keep float64) {
	bound := int64(keep * (1 << 32))
	for i := 0; i < len(gates)-1; i += 2 {
		bits := random.Uint64()
		gates[i] = T((int64(bits>>32) - bound) >> 63)
		gates[i+1] = T((int64(bits&math.MaxUint32) - bound) >> 63)
	}
}

// dropoutGradient divides by the probability of dropping, not by that of keeping, because Gorgonia does.
func (l loops[T]) dropoutGradient(probability float64) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		y, dy := elements[T](in[1]), elements[T](in[2])
		if probability == 0 || !s.matches(len(y)) || !s.matches(len(dy)) {
			return preallocated(s, in)
		}

		to := s.output()
		l.divideWhere(data[T](to), dy, y, T(probability))
		return to
	}
}

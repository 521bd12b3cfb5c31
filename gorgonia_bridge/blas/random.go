package blas

import (
	"math"
	"math/rand/v2"
	"reflect"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The ops that draw random numbers. Gorgonia seeds their generators from the clock, so no program can depend on its
// numbers, and takes a lock for each. These versions keep the distributions.

// A seeder is an engine that makes the random ops of its machine reproducible.
type seeder interface {
	// NextSeed is called once in each run of a random op, whose numbers then depend only on the result.
	NextSeed() uint64
}

// seedsOf returns the source of seeds for a machine with this engine.
func seedsOf(engine tensor.Engine) func() uint64 {
	if s, ok := engine.(seeder); ok {
		return s.NextSeed
	}
	return rand.Uint64
}

// reseed starts a generator from the next seed. The seed is scrambled, since an engine may simply count.
func (s *fastOp) reseed(random *rand.PCG) {
	seed := s.nextSeed()
	random.Seed(seed, seed)
	random.Seed(random.Uint64(), random.Uint64())
}

// The distributions of a random node, as Gorgonia numbers them.
const (
	uniform uint64 = iota
	gaussian
	binomial
)

// randomNode fills a tensor or a scalar with random numbers. It leaves invalid parameters to Gorgonia, which panics.
func (loops[T]) randomNode(op reflect.Value) compute {
	source := new(rand.PCG)
	draw := distribution[T](rand.New(source), op.FieldByName("which").Uint(), op.FieldByName("a").Float(), op.FieldByName("b").Float())
	if draw == nil {
		return nil
	}

	return func(s *fastOp, _ []gorgonia.Value) gorgonia.Value {
		s.reseed(source)
		if s.shape.IsScalar() {
			return scalar(draw())
		}

		to := s.output()
		dst := data[T](to)
		for i := range dst {
			dst[i] = draw()
		}
		return to
	}
}

// distribution returns a function that draws one number, or nil if the parameters a and b are invalid.
func distribution[T float](random *rand.Rand, which uint64, a, b float64) func() T {
	switch {
	case which == uniform && T(a) < T(b):
		return func() T {
			for {
				if x := T(a + random.Float64()*(b-a)); x != T(b) { // rounding can reach the bound, which is excluded
					return x
				}
			}
		}
	case which == gaussian:
		return func() T { return T(a + b*random.NormFloat64()) }
	case which == binomial && a >= 1 && b >= 0 && b <= 1:
		trials := int(a)
		if trials > 1000 {
			trials = ceilDiv(trials, 1000) * 1000 // as Gorgonia does
		}
		return func() T {
			successes := 0
			for range trials {
				if random.Float64() < b {
					successes++
				}
			}
			return T(successes)
		}
	}
	return nil
}

// dropout zeroes elements at random, and scales the others up. It reads the op's training flag in every pass,
// since that may change.
func (l loops[T]) dropout(op reflect.Value) compute {
	keep := 1 - op.FieldByName("probability").Float()
	training := expose(op.FieldByName("isTraining")).Addr().Interface().(*bool)
	random := new(rand.PCG)
	gates := make([]T, chunk)

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		s.reseed(random) // in any mode, so that the mode of this op does not change the numbers of others
		operand, ok := in[0].(*tensor.Dense)
		if !ok || !s.matches(operand.Shape().TotalSize()) {
			return nil
		}

		x := contiguous[T](operand)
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

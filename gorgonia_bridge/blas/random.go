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

// seedStream starts one of the streams of numbers of a seed. It scrambles both, since an engine may simply count.
func seedStream(random *rand.PCG, seed uint64, stream int) {
	random.Seed(seed, seed)
	random.Seed(random.Uint64(), random.Uint64()+uint64(stream))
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
		seedStream(source, s.nextSeed(), 0)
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

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		seed := s.nextSeed() // in any mode, so that the mode of this op does not change the numbers of others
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

		parallelFor(ceilDiv(len(x), partLength), 4*elementCost*len(x), func(part int) {
			var random rand.PCG
			seedStream(&random, seed, part)

			// The gates are drawn into the result. That is never the operand, which dropout does not overwrite.
			for at := part * partLength; at < min((part+1)*partLength, len(x)); at += chunk {
				end := min(at+chunk, len(x))
				drawGates(y[at:end], &random, keep)
				l.divideWhere(y[at:end], x[at:end], y[at:end], T(keep))
			}
		})
		return to
	}
}

// drawGates sets each gate to -1 with the probability keep, and else to 0.
// The sign of a difference takes the place of a branch, which would be unpredictable.
func drawGates[T float](gates []T, random *rand.PCG, keep float64) {
	bound := int64(keep * (1 << 32))
	for i := 0; i < len(gates); i += 2 {
		bits := random.Uint64()
		gates[i] = T((int64(bits>>32) - bound) >> 63)
		gates[min(i+1, len(gates)-1)] = T((int64(bits&math.MaxUint32) - bound) >> 63)
	}
}

// dropoutGradient divides by the probability of dropping, not by that of keeping, because Gorgonia does.
func (l loops[T]) dropoutGradient(probability float64) compute {
	apply := inParts(func(dx, dy, y []T) { l.divideWhere(dx, dy, y, T(probability)) })

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		y, dy := elements[T](in[1]), elements[T](in[2])
		if probability == 0 || !s.matches(len(y)) || !s.matches(len(dy)) {
			return preallocated(s, in)
		}

		to := s.output()
		apply(data[T](to), dy, y)
		return to
	}
}

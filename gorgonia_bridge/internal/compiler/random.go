package compiler

import (
	"math"
	"math/rand/v2"
	"reflect"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// The ops that draw random numbers. Gorgonia seeds their generators from the clock, so no program can depend on its
// numbers, and takes a lock for each. These versions keep the distributions.

// A Noise selects the random numbers of a node of a Program. The node may be a part of a larger one, whose numbers it then has.
type Noise struct {
	// Seed is called once in each pass.
	Seed func() uint64

	// The part consists of runs of Run elements of the whole, which begin at First and lie Period apart. Run is 0 for a whole.
	First, Run, Period int
}

// locate returns the index that element i has in the whole, and how many elements follow each other from there in both.
func (n *Noise) locate(i int) (index, count int) {
	if n.Run == 0 {
		return i, math.MaxInt
	}
	return n.First + i/n.Run*n.Period + i%n.Run, n.Run - i%n.Run
}

func isRandomOp(op gorgonia.Op) bool {
	return unexported.Kind(op) == "randomOp" || unexported.Kind(op) == "dropoutOp"
}

// A splitMix is the generator SplitMix64 of Steele, Lea and Flood, which can begin at any place of its sequence.
type splitMix uint64

const splitMixStep = 0x9e3779b97f4a7c15

// splitMixAt returns the generator that yields the numbers of a seed from an index on. It scrambles the seed, since a
// caller may simply count.
func splitMixAt(seed uint64, index int) splitMix {
	scrambler := splitMix(seed)
	return splitMix(scrambler.Uint64() + uint64(index)*splitMixStep)
}

func (s *splitMix) Uint64() uint64 {
	*s += splitMixStep
	x := uint64(*s)
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// The distributions of a random node, as Gorgonia numbers them.
const (
	uniform uint64 = iota
	gaussian
	binomial
)

// randomNode fills a tensor or a scalar with random numbers. It leaves invalid parameters to Gorgonia, which panics.
func (loops[T]) randomNode(op reflect.Value) compute {
	source := new(splitMix)
	draw := distribution[T](rand.New(source), op.FieldByName("which").Uint(), op.FieldByName("a").Float(), op.FieldByName("b").Float())
	if draw == nil {
		return nil
	}

	return func(s *fastOp, _ []gorgonia.Value) gorgonia.Value {
		seed := s.noise.Seed()
		starts := splitMixAt(seed, 0)

		// An element takes any number of draws, so each has a generator of its own.
		next := func() T {
			*source = splitMix(starts.Uint64())
			return draw()
		}
		if s.shape.IsScalar() {
			return scalar(next())
		}

		to := s.output()
		dst := engine.Data[T](to)
		for i := 0; i < len(dst); {
			index, count := s.noise.locate(i)
			starts = splitMixAt(seed, index)
			for end := i + min(count, len(dst)-i); i < end; i++ {
				dst[i] = next()
			}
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
			trials = kernels.CeilDiv(trials, 1000) * 1000 // as Gorgonia does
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

// A dropper applies the gates of a dropout, to its operand or to the gradient of its result.
type dropper[T float] struct {
	loops[T]
	keep float64
	// training points to the op's flag, which may change between passes.
	training *bool

	// These select the numbers of this pass.
	seed  uint64
	noise *Noise
}

func newDropper[T float](l loops[T], op reflect.Value) *dropper[T] {
	return &dropper[T]{
		loops:    l,
		keep:     1 - op.FieldByName("probability").Float(),
		training: unexported.Field(op, "isTraining").Addr().Interface().(*bool),
	}
}

func (d *dropper[T]) isOn() bool { return *d.training && d.keep != 1 }

func (d *dropper[T]) begin(s *fastOp) { d.seed, d.noise = s.noise.Seed(), &s.noise }

// apply zeroes elements of x at random, and scales the others up. They are those of the op's result from offset on.
func (d *dropper[T]) apply(dst, x []T, offset int) {
	if !d.isOn() {
		copy(dst, x)
		return
	}

	// The gates are drawn into the result. That is never the operand, which these ops do not overwrite.
	for at := 0; at < len(x); {
		index, count := d.noise.locate(offset + at)
		end := at + min(kernels.Chunk, count, len(x)-at)
		drawGates(dst[at:end], d.seed, index, d.keep)
		d.DivideWhere(dst[at:end], x[at:end], dst[at:end], T(d.keep))
		at = end
	}
}

// dropout returns the partition of a dropoutOp with these fields.
func (l loops[T]) dropout(op reflect.Value, n int) *partition {
	d := newDropper(l, op)
	p := partitioned(n, 4*n*kernels.ElementCost, func(b *block[T]) { d.apply(b.dst, b.in[0], b.offset) }, cut(n))
	p.loop.(*partLoop[T]).begin = func(s *fastOp, _ *block[T]) { d.begin(s) }
	return p
}

// dropoutGradient is for the gradient of that op. Its operands are the op's operand, its result, and the gradient of that.
//
// Gorgonia's divides by the probability of dropping, also in evaluation mode, and takes each 0 of the result for a dropped
// element. This one draws the op's gates again, and so is the true gradient.
func (l loops[T]) dropoutGradient(op reflect.Value, n int) *partition {
	d := newDropper(l, op)
	p := partitioned(n, 4*n*kernels.ElementCost, func(b *block[T]) { d.apply(b.dst, b.in[2], b.offset) }, cut(n), cut(n), cut(n))
	p.loop.(*partLoop[T]).begin = func(s *fastOp, _ *block[T]) { d.begin(s) }
	return p
}

// drawGates sets each gate to -1 with the probability keep, and else to 0. They are those of a seed from an index on, and
// two share a random number.
func drawGates[T float](gates []T, seed uint64, index int, keep float64) {
	random := splitMixAt(seed, index/2)
	bound := int64(keep * (1 << 32))

	// The sign of a difference takes the place of a branch, which would be unpredictable.
	gate := func(bits uint32) T { return T((int64(bits) - bound) >> 63) }

	if index%2 == 1 {
		gates[0] = gate(uint32(random.Uint64()))
		gates = gates[1:]
	}
	for ; len(gates) >= 2; gates = gates[2:] {
		bits := random.Uint64()
		gates[0], gates[1] = gate(uint32(bits>>32)), gate(uint32(bits))
	}
	if len(gates) == 1 {
		gates[0] = gate(uint32(random.Uint64() >> 32))
	}
}

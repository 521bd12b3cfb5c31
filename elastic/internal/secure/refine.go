package secure

import (
	"math"

	"github.com/ringrun/ringrun/allreduce"
)

// One scale for a whole vector rounds its small elements away, such as a count beside a sum of squared timestamps. So each
// peer keeps what the rounding has cut off, and sends a masked flag along with the vector if that matters. If any flag is
// set, the peers sum these residuals in a further pass, for the elements whose totals are small. The residuals are less
// than the unit of the last scale, so the next scale is much finer.
//
// A sum of numbers of similar size needs no further pass, and so no further round trip.

// A precision returns the relative error that the elements of a vector may have. ok is false if one pass has to do.
type precision func(x allreduce.Vector) (tolerance float64, ok bool)

// A longer vector in a step is a gradient. It always has elements near zero, so each step would take two passes.
const (
	mostRefinedFloat32 = 256
	mostRefinedFloat64 = 65536
)

func stepPrecision(x allreduce.Vector) (tolerance float64, ok bool) {
	if x.Type() == allreduce.Float32 {
		return 0x1p-16, x.Len() <= mostRefinedFloat32
	}
	return 0x1p-24, x.Len() <= mostRefinedFloat64
}

func fullPrecision(x allreduce.Vector) (tolerance float64, ok bool) {
	return math.Ldexp(1, -formats[x.Type()].fraction), true
}

// A refinement follows one vector through the passes.
type refinement struct {
	total     allreduce.Vector
	tolerance float64
	factor    float64 // of the last pass's scale; 0 before the first

	// open has the elements that are in the current pass, and residuals has their terms from the second pass on.
	open      []element
	residuals []float64
}

// An element is one number of this peer, and the part of it that no pass has sent.
type element struct {
	index           int
	value, residual float64
}

// sumInPasses replaces vectors by their sums. run carries the messages of one pass.
func (m *Masks) sumInPasses(vectors []allreduce.Vector, want precision, run func(*Sum) error) error {
	var refinements []*refinement
	var others []allreduce.Vector
	for _, x := range vectors {
		_, isFloat := formats[x.Type()]
		if tolerance, ok := want(x); ok && isFloat && x.Len() > 0 {
			refinements = append(refinements, newRefinement(x, tolerance))
		} else {
			others = append(others, x)
		}
	}

	refinements, err := m.pass(refinements, others, run)
	for err == nil && len(refinements) > 0 {
		refinements, err = m.pass(refinements, nil, run)
	}
	return err
}

// pass sums the terms of some refinements and other vectors, and returns the refinements that need a further pass.
func (m *Masks) pass(refinements []*refinement, others []allreduce.Vector, run func(*Sum) error) ([]*refinement, error) {
	var vectors []allreduce.Vector
	for _, r := range refinements {
		vectors = append(vectors, r.terms())
	}
	flags := make([]uint64, len(refinements))
	vectors = append(vectors, allreduce.Of(flags))

	s, err := m.Begin(append(vectors, others...))
	if err != nil {
		return nil, err
	}
	s.onScales = func() {
		for i, r := range refinements {
			if r.round(s.terms[i].scale.factor) {
				s.streams.randomize(flags[i : i+1])
			}
		}
	}
	if err := run(s); err != nil {
		return nil, err
	}

	var unfinished []*refinement
	for i, r := range refinements {
		if r.endPass(s.terms[i].scale.factor) && flags[i] != 0 {
			unfinished = append(unfinished, r)
		}
	}
	return unfinished, nil
}

func newRefinement(x allreduce.Vector, tolerance float64) *refinement {
	r := &refinement{total: x, tolerance: tolerance, open: make([]element, x.Len())}
	for i := range r.open {
		r.open[i] = element{index: i, value: floatAt(x, i), residual: floatAt(x, i)}
	}
	return r
}

// terms returns the vector for the next pass.
func (r *refinement) terms() allreduce.Vector {
	if r.factor == 0 {
		return r.total
	}

	r.residuals = make([]float64, len(r.open))
	for i, e := range r.open {
		r.residuals[i] = e.residual
	}
	return allreduce.Of(r.residuals)
}

// round keeps what toIntegers cuts off, and reports whether that is too much. A whole number may be a count, and must
// stay exact.
func (r *refinement) round(factor float64) (isTooCoarse bool) {
	for i := range r.open {
		e := &r.open[i]
		e.residual -= math.RoundToEven(e.residual*factor) / factor

		allowed := r.tolerance * math.Abs(e.value)
		if e.value == math.Trunc(e.value) {
			allowed = 0
		}
		isTooCoarse = isTooCoarse || math.Abs(e.residual) > allowed
	}
	return isTooCoarse
}

// endPass adds the summed residuals to the totals, and reports whether a further pass could improve any total. It decides
// only by values that are equal on all peers.
func (r *refinement) endPass(factor float64) (canImprove bool) {
	for i, sum := range r.residuals {
		index := r.open[i].index
		setFloat(r.total, index, floatAt(r.total, index)+sum)
	}

	// A total from this size on has no bits below the unit of the scale.
	resolved := math.Ldexp(1/factor, formats[r.total.Type()].fraction+1)
	small := r.open[:0]
	for _, e := range r.open {
		if math.Abs(floatAt(r.total, e.index)) < resolved {
			small = append(small, e)
		}
	}
	r.open = small

	isFiner := factor > r.factor
	r.factor = factor
	return isFiner && len(r.open) > 0
}

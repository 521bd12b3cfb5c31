package batchnorm

// A Point is a place in the program of a machine at which batch norm sums over the rows. Its terms are Moments in the
// forward pass. In the backward pass they are the count, the sums of the gradient dy, and the sums of dy·(x - mean).
type Point struct {
	// Node is the ID of the node that is computed, and Index the place among the points of its machine.
	Node, Index int
	// Rows and Channels are the lengths of the first two axes.
	Rows, Channels int
	IsGradient     bool
}

// NewTerms returns the terms of no rows.
func (p Point) NewTerms() []float64 { return make([]float64, 1+2*p.Channels) }

// Add adds the terms of other rows.
func (p Point) Add(terms, other []float64) {
	if !p.IsGradient {
		Moments(terms).Merge(other)
		return
	}
	for i, x := range other {
		terms[i] += x
	}
}

// An Engine is the engine of a machine whose rows may be a part of a batch.
type Engine interface {
	// Combine is called at each point of a pass in training mode. It may replace the terms by those of the whole batch.
	// It may call fork before it returns, for a copy of the pass that stands at this point.
	Combine(p Point, terms []float64, fork func(Seeds) Pass)
}

// Seeds returns the seed of the next random operation; see blas.Refit.
type Seeds func() (seed uint64, part int)

// A Pass is a copy of a pass in progress. It computes only what its later points need, and changes no node.
type Pass interface {
	// Continue goes on with these terms of the whole batch. It returns the next point and the terms of this pass there,
	// or nil terms if there is none.
	Continue(whole []float64) (next Point, terms []float64, err error)
}

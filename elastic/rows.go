package elastic

import (
	"github.com/ringrun/ringrun/allreduce/sparse"
)

// This file sums gradients that are mostly zero by their rows; see package sparse.

// NewSummer is for adapters: it returns a Summer, which sums the gradients of one model by sending only their
// nonzero rows. The Summer follows Config.Sparse, and its counts appear in the Status. g may be nil.
func NewSummer(g *Group) *sparse.Summer {
	if g == nil {
		return new(sparse.Summer)
	}

	return &sparse.Summer{
		Mode: sparse.Mode(g.cfg.Sparse),
		Kept: func(n sparse.Counts) { g.monitor.Rows(g.sampler.Steps+1, n) },
	}
}

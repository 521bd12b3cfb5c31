package elastic

import (
	"github.com/ringrun/ringrun/allreduce/sparse"
)

// This file sums gradients that are mostly zero by their rows; see package sparse.

// NewSummer returns a Summer for the gradients of one model, which follows Config.Sparse and counts its rows
// for the Status. Mean and the adapters have one.
func NewSummer(g *Group) *sparse.Summer {
	if g == nil {
		return new(sparse.Summer)
	}
	return &sparse.Summer{Mode: sparse.Mode(g.cfg.Sparse), Kept: func(n sparse.Counts) { g.monitor.Rows(g.sampler.Steps+1, n) }}
}

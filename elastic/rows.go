package elastic

import (
	"context"

	"github.com/ringrun/ringrun/allreduce"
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

// flatRows sums the gradient of Mean by rows. Its shape is not known, so these are blocks of a fixed length.
type flatRows struct {
	summer *sparse.Summer
	vector sparse.Vector
}

// sum reports whether it has computed the sum. Otherwise an all-reduce is faster.
func (f *flatRows) sum(ctx context.Context, s allreduce.Into) (done bool, err error) {
	f.vector.Take(s.From)
	f.summer.Look(&f.vector)
	if err := f.summer.Sum(ctx, []*sparse.Vector{&f.vector}, s.By); err != nil || !f.vector.ByRows() {
		return false, err
	}
	clear(s.To.Bytes())
	f.vector.Store(s.To)
	return true, nil
}

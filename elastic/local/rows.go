package local

import (
	"cmp"
	"context"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/sparse"
)

// rows sums the differences of a round by rows where that is faster. Those of a table are zero in the rows that
// no local step has touched, unless the solver moves these too.
type rows struct {
	summer  *sparse.Summer
	widths  []int            // by tensor; 0: not known
	vectors []*sparse.Vector // by part; none with a compression method
}

// SetSummer lets the Outer send only the nonzero rows of differences, as elastic.Config.Sparse specifies.
// Call it before the first round. widths has the row length of each tensor, or is nil if these are not
// known.
func (o *Outer) SetSummer(s *sparse.Summer, widths []int) { o.rows = rows{summer: s, widths: widths} }

// begin prepares for an attempt to reduce a round.
func (r *rows) begin(o *Outer) {
	r.summer.Begin(o.inFlight.comm, o.rounds)
	if o.carrier.Method() != nil {
		r.vectors = nil
		return
	}
	for _, p := range o.inFlight.parts[len(r.vectors):] {
		v := &sparse.Vector{Dense: allreduce.Of(o.sum[p.lo:p.hi])}
		for i, t := range o.tensors {
			width := 0
			if r.widths != nil {
				width = r.widths[i]
			}
			if lo, hi := max(t.at, p.lo), min(t.at+t.global.vector().Len(), p.hi); lo < hi {
				v.Cut(lo-p.lo, hi-p.lo, t.at-p.lo, width)
			}
		}
		r.vectors = append(r.vectors, v)
	}
}

// holds counts the rows of part k, whose term of the sum is complete, and reports whether it waits for complete.
func (r *rows) holds(k int) bool {
	v := r.vectors[k]
	v.Take(v.Dense)
	r.summer.Look(v)
	return r.summer.Holds(v)
}

// complete sums the parts that were held, and waits for all.
func (o *Outer) complete(ctx context.Context) error {
	f, r := &o.inFlight, &o.rows
	err := r.summer.Sum(ctx, r.vectors, 1)
	for k, v := range r.vectors {
		switch {
		case err != nil || !r.summer.Holds(v):
		case v.ByRows():
			v.Store(v.Dense)
		default:
			f.works[k] = f.comm.Start(v.Dense, allreduce.Sum).Wait
		}
	}
	return cmp.Or(err, f.wait(ctx))
}

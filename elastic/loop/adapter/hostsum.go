package adapter

import (
	"context"
	"math"
	"sort"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// This file is the sum of peers that are all on one host. Each block of the mean is computed and checked by one of them,
// which also measures every peer's term of it while these are in its cache.

// sum computes the mean in the team's file. It returns false on all peers if this step needs an all-reduce.
func (h *Host) sum(ctx context.Context, c *allreduce.Comm, w elastic.Weights) (summed bool, err error) {
	r, gs := h.adapter.reducer, h.adapter.gradients
	began := time.Now()
	if r.inFlight.comm != c {
		r.begin(c, w)
	}

	gs.allocate()
	gs.scale(1)
	for _, b := range gs.buckets {
		gs.gather(b, w)
	}

	r.trailer.pack(gs, w, false)
	if err := c.SumEach(ctx, []allreduce.Into{r.trailer.into()}); err != nil {
		return false, err
	}
	if err := h.meetIfAsked(ctx, c); err != nil {
		return false, err
	}
	team := h.peer.Team()
	if team == nil || team.Members != c.Size() {
		return false, nil
	}

	if found, err := h.sumBlocks(ctx, c, 1/w.Total); !found || err != nil {
		return false, err
	}
	if bounded, err := h.judge(ctx, c, w); bounded || err != nil {
		return false, err
	}

	gs.onHost = team.Means()
	clear(r.inFlight.held)
	r.stats.addExposed(time.Since(began))
	return true, nil
}

// sumBlocks returns false if the peers cannot read each other's gradients.
func (h *Host) sumBlocks(ctx context.Context, c *allreduce.Comm, by float64) (found bool, err error) {
	r, gs, team := h.adapter.reducer, h.adapter.gradients, h.peer.Team()
	sum := blockSum{means: team.Means(), buckets: gs.buckets, by: by, factor: 1}
	if f, ok := gs.framework.(Rescaler); ok {
		sum.factor = f.Factor(r.trailer.ballots())
	}

	return c.ReadArenas(ctx, gs.own(), func(terms *allreduce.Arenas) {
		sum.terms = terms
		team.Sum(sum.compute)
	})
}

// judge reports whether the gradient of any peer must be scaled down.
func (h *Host) judge(ctx context.Context, c *allreduce.Comm, w elastic.Weights) (bounded bool, err error) {
	r, gs := h.adapter.reducer, h.adapter.gradients
	r.bound.Measure(c, w, func() float64 {
		squares := h.peer.Team().SquaredNorm()
		for _, i := range r.trailer.scalars {
			squares += allreduce.SquaredNorm(vectorOf(gs.sumOf(&gs.each[i])))
		}
		return squares
	})
	if err := c.SumEach(ctx, r.bound.Norms()); err != nil {
		return false, err
	}

	_, again := r.bound.Judge()
	_, bounded = r.bound.Bounded()
	return again || bounded, nil
}

// A blockSum computes the means of a step, with the bits that the all-reduces of the buckets would give.
type blockSum struct {
	terms      *allreduce.Arenas
	means      arena
	buckets    []bucket
	by, factor float64 // each rounds by itself; see Rescaler
}

// soundLimit bounds the elements of a sound block. Every solver accepts them.
const soundLimit = 0x1p60

// compute is the function for Team.Sum.
func (s *blockSum) compute(lo, hi int, squares []float64) (sound bool) {
	first := sort.Search(len(s.buckets), func(k int) bool { return s.buckets[k].parts[0].off > lo }) - 1

	for _, b := range s.buckets[first:] {
		offset, n := b.span()
		if offset >= hi {
			break
		}
		from, to := max(lo-offset, 0)/b.size, min((hi-offset)/b.size, n)

		s.terms.Sum(vectorOf(s.means.bucket(b)), offset, s.by, from, to)
		if s.factor != 1 {
			Scale(s.means.bucket(b).Part(from, to), s.factor)
		}

		for rank := range squares {
			term := arena(s.terms.Of(rank)).bucket(b).Part(from, to)
			squares[rank] += allreduce.SquaredNorm(vectorOf(term))
		}
	}

	largest := 0.0 // no element of the sum exceeds the sum of the terms' norms
	for _, each := range squares {
		largest += math.Sqrt(each)
	}
	return largest*max(s.by, 1)*max(s.factor, 1) < soundLimit
}

package local

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// A median ends a round with the coordinate-wise median of the sites' mean differences: Yin et al., "Byzantine-Robust
// Distributed Learning: Towards Optimal Statistical Rates" (2018). Every site that has had samples has one vote.
//
// Each peer takes the median of one chunk. A reduce-scatter for each site, to which the other sites add zeros, gives
// it that chunk of the site's mean; an all-gather then spreads the medians, so all peers have the same bits. With k
// sites a peer sends (k+1)/2 times as much as in an all-reduce. An all-to-all would send n/4 times as much among n
// peers, because a ring relays its blocks, and could not use a codec.
type median struct {
	comm  *allreduce.Comm // to which the sites belong
	sites int
	mine  int // this peer's site

	term  []float32 // this peer's term of one site's mean
	votes []float32 // this peer's chunk of each site's mean
}

// reduceByMedian is Reduce with the median. The Bound comes first, so that nothing is sent twice.
func (o *Outer) reduceByMedian(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	m, all := &o.median, part{0, o.length}
	if m.comm != c {
		sites, err := o.bound.Sites(ctx, c)
		if err != nil {
			return err
		}
		names := slices.Compact(slices.Sorted(slices.Values(sites)))
		m.comm, m.sites, m.mine = c, len(names), slices.Index(names, sites[c.Rank()])
	}
	o.differ(all)
	o.measure()
	weights := make([]float64, m.sites)
	weights[m.mine] = w.Mine
	norms := o.bound.StartNorms(c)
	if err := cmp.Or(c.With(nil).AllReduce(ctx, allreduce.Of(weights), allreduce.Sum), norms(ctx)); err != nil {
		return err
	}
	by, _ := o.bound.Judge()
	share := 0.0
	if w.Mine > 0 {
		share = w.Mine / weights[m.mine]
	}
	o.weigh(all, by*share)
	return m.reduce(ctx, c, o.sum, weights)
}

// reduce replaces x, this peer's term of its site's mean, by the median of the sites that have a weight.
func (m *median) reduce(ctx context.Context, c *allreduce.Comm, x []float32, weights []float64) error {
	if m.term == nil {
		m.term = make([]float32, len(x))
	}
	lo, hi := c.Part(len(x))
	m.votes = m.votes[:0]
	for site, weight := range weights {
		if weight == 0 {
			continue
		}
		if clear(m.term); site == m.mine {
			copy(m.term, x)
		}
		if err := c.ReduceScatter(ctx, allreduce.Of(m.term), allreduce.Sum, nil); err != nil {
			return err
		}
		m.votes = append(m.votes, m.term[lo:hi]...)
	}
	medians(x[lo:hi], m.votes)
	return c.AllGather(ctx, allreduce.Of(x), nil)
}

// medians sets each element of to to the median of its column in rows, which are as long as to. That of an even
// number is the mean of the middle two. A NaN counts as infinite. Without rows the medians are 0.
func medians(to, rows []float32) {
	if len(rows) == 0 {
		clear(to)
		return
	}

	var column []float32
	for i := range to {
		column = column[:0]
		for at := i; at < len(rows); at += len(to) {
			v := rows[at]
			if v != v {
				v = float32(math.Inf(1))
			}
			column = append(column, v)
		}
		slices.Sort(column)
		n := len(column)
		if to[i] = column[n/2]; n%2 == 0 {
			to[i] = (column[n/2-1] + to[i]) / 2
		}
	}
}

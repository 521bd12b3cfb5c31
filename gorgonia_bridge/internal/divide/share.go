package divide

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// A Share says how the peers divide a pass, and which of them this one is.
type Share struct {
	// Weights has a number for each rank, proportional to its speed. A peer with 0 is idle.
	Weights []int
	Rank    int

	// OwnNorms gives batch norm the statistics of this part's rows. The running statistics become the mean over the parts, weighted
	// by their rows.
	OwnNorms bool

	// Unless Links is zero, the peers gather the factors of a gradient where that costs less than its sum. They must then all have
	// the same inputs, and round alike.
	Links LinkCosts

	// IsLocal is for local steps, and needs a plan that has Rows and does not gather. Compute then never calls the Ring. It estimates
	// a sum over the peers as this peer's term divided by Fraction, and batch norm has this peer's statistics. A peer that would be
	// idle computes some rows anyway.
	IsLocal bool
}

func (s Share) equals(other Share) bool {
	hasSameOptions := s.OwnNorms == other.OwnNorms && s.Links == other.Links && s.IsLocal == other.IsLocal
	return hasSameOptions && s.Rank == other.Rank && slices.Equal(s.Weights, other.Weights)
}

// A place is a Share in rows.
type place struct {
	// spans has the rows of each rank. If nothing is divided, the batch counts as one row.
	spans []span
	rank  int
	// first is the rank from which whole results come.
	first int

	ownNorms, isLocal bool
	links             LinkCosts
}

// leastRows is the smallest part. Gorgonia drops an axis of length 1 in some ops, and takes it for another in others.
const leastRows = 2

// alonePlace is that of a process that computes everything.
var alonePlace = place{spans: []span{{0, 1, 1}}}

func placeOf(s Share, plan *Plan) (place, error) {
	hasWeight := func(w int) bool { return w > 0 }
	switch {
	case s.Rank < 0 || s.Rank >= len(s.Weights):
		return place{}, fmt.Errorf("divide: rank %d is not among the %d peers", s.Rank, len(s.Weights))
	case slices.Min(s.Weights) < 0 || !slices.ContainsFunc(s.Weights, hasWeight):
		return place{}, fmt.Errorf("divide: the peers have the weights %v, want a positive one and none below 0", s.Weights)
	case s.IsLocal && (plan.Rows == 0 || plan.Gathers):
		return place{}, errors.New("divide: local steps need a pass that is divided and gathers no rows")
	}

	counts := make([]int, len(s.Weights))
	if plan.Rows == 0 {
		counts[slices.IndexFunc(s.Weights, hasWeight)] = 1
	} else {
		apportion(counts, s.Weights, plan.Rows)
	}

	p := place{rank: s.Rank, first: slices.IndexFunc(counts, hasWeight), ownNorms: s.OwnNorms || s.IsLocal, isLocal: s.IsLocal}
	if !s.IsLocal {
		p.links = s.Links
	}

	lo := 0
	for _, count := range counts {
		p.spans = append(p.spans, span{lo, lo + count, max(plan.Rows, 1)})
		lo += count
	}

	if s.IsLocal && counts[s.Rank] == 0 {
		count := max(plan.Rows/len(counts), leastRows)
		lo := s.Rank * count % (plan.Rows - count + 1)
		p.spans[s.Rank] = span{lo, lo + count, plan.Rows}
	}
	return p, nil
}

// apportion gives the peers their numbers of rows. If there are too few for all, the fastest peers get them.
func apportion(counts, weights []int, rows int) {
	var ranks []int
	for rank, w := range weights {
		if w > 0 {
			ranks = append(ranks, rank)
		}
	}
	slices.SortStableFunc(ranks, func(a, b int) int { return cmp.Compare(weights[b], weights[a]) })
	ranks = ranks[:min(len(ranks), rows/leastRows)]

	total := int64(0)
	for _, rank := range ranks {
		total += int64(weights[rank])
	}

	// From the slowest peer on, each gets its share of the rest. That is at most an equal share, so enough remain for the others.
	for _, rank := range slices.Backward(ranks) {
		counts[rank] = max(int((int64(rows)*int64(weights[rank])+(total-1)/2)/total), leastRows)
		rows -= counts[rank]
		total -= int64(weights[rank])
	}
}

func (p place) equals(other place) bool {
	hasSameOptions := p.ownNorms == other.ownNorms && p.links == other.links && p.isLocal == other.isLocal
	return hasSameOptions && p.rank == other.rank && slices.Equal(p.spans, other.spans)
}

func (p place) own() span         { return p.spans[p.rank] }
func (p place) isIdle() bool      { return p.own().count() == 0 }
func (p place) fraction() float64 { return float64(p.own().count()) / float64(p.own().all) }

package evaluation

import (
	"iter"
	"slices"
)

// Spans is a set of batch numbers, as ascending ranges that do not overlap.
type Spans []Span

// A Span is the numbers from From up to, but without, To.
type Span struct{ From, To int }

// All yields the numbers in ascending order.
func (s Spans) All() iter.Seq[int] {
	return func(yield func(int) bool) {
		for _, span := range s {
			for i := span.From; i < span.To; i++ {
				if !yield(i) {
					return
				}
			}
		}
	}
}

func (s Spans) count() (n int) {
	for _, span := range s {
		n += span.To - span.From
	}
	return n
}

// valid reports whether s is well formed, and has only numbers below end.
func (s Spans) valid(end int) bool {
	at := 0
	for _, span := range s {
		if span.From < at || span.To <= span.From {
			return false
		}
		at = span.To
	}
	return at <= end
}

func (s Spans) union(t Spans) (joined Spans) {
	all := slices.Concat(s, t)
	slices.SortFunc(all, func(a, b Span) int { return a.From - b.From })

	for _, span := range all {
		if last := len(joined) - 1; last >= 0 && span.From <= joined[last].To {
			joined[last].To = max(joined[last].To, span.To)
		} else {
			joined = append(joined, span)
		}
	}
	return joined
}

func (s Spans) overlaps(t Spans) bool { return s.union(t).count()-s.count() < t.count() }

// complement returns the numbers below end that are not in s.
func (s Spans) complement(end int) (gaps Spans) {
	at := 0
	for _, span := range slices.Concat(s, Spans{{end, end}}) {
		if at < span.From {
			gaps = append(gaps, Span{at, span.From})
		}
		at = span.To
	}
	return gaps
}

// slice returns the members of s from the lo-th up to the hi-th.
func (s Spans) slice(lo, hi int) (part Spans) {
	before := 0
	for _, span := range s {
		length := span.To - span.From
		if from, to := max(lo-before, 0), min(hi-before, length); from < to {
			part = append(part, Span{span.From + from, span.From + to})
		}
		before += length
	}
	return part
}

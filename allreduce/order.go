package allreduce

import (
	"slices"

	"github.com/ringrun/ringrun/ring"
)

// A Span is a range of a vector whose elements an all-reduce adds in the same order: first those of the
// ranks in each group, from left to right, and then the sums of the groups, likewise.
type Span struct {
	Lo, Hi int
	Groups [][]int
}

// Order returns the spans of an all-reduce of x, in ascending order. With them a peer that has the vectors of
// all can compute the result bit for bit. For a lossy codec they are those of an all-reduce without it.
func Order(c *Comm, x Vector) []Span {
	codec := c.codecFor(x.typ)
	if c.codec.Lossy() {
		codec = nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.auto(len(x.Bytes()), codec) == TwoLevel {
		return c.hierarchy.order(x)
	}
	spans, twice := make([]Span, c.size), make([]int, 2*c.size)
	for i := range twice {
		twice[i] = i % c.size
	}
	for i := range spans {
		lo, hi := ring.Chunk(x.len, c.size, i)
		spans[i] = Span{lo, hi, [][]int{twice[i+1:][:c.size]}}
	}
	return spans
}

// order is Order for TwoLevel. Each piece has a part for each peer of a host, or one for the leaders, and each
// part has a chunk for each host.
func (l *hierarchy) order(x Vector) (spans []Span) {
	hosts, parts := len(l.places), len(l.places[0])
	if l.byLeaders {
		parts = 1
	}
	groups := make([][][]int, parts) // by part: the hosts twice, each with the ranks in the order of that part
	for k := range groups {
		for _, ranks := range l.places {
			groups[k] = append(groups[k], slices.Concat(ranks[k+1:], ranks[:k+1]))
		}
		groups[k] = append(groups[k], groups[k]...)
	}
	pieces := l.pieces(len(x.Bytes()))
	for i := range pieces {
		from, to := ring.Chunk(x.len, pieces, i)
		for k := range parts {
			a, b := ring.Chunk(to-from, parts, k)
			for j := range hosts {
				lo, hi := ring.Chunk(b-a, hosts, j)
				spans = append(spans, Span{from + a + lo, from + a + hi, groups[k][j+1:][:hosts]})
			}
		}
	}
	return spans
}

package divide

import "slices"

// A way is how a peer computes an op: the layout of the result, and those in which it needs the operands.
type way struct {
	result   layout
	operands []layout
}

// A division has the way of each op.
type division struct {
	graph *graph
	// rows is 0 if nothing is divided, and why then has the reason.
	rows int
	why  string

	// ways is by the index of the node. An op without one is computed whole.
	ways []*way
	// blocked has the ops that have rows, but no rule for them.
	blocked map[*node]bool

	// isDynamic is set if a slice is resized, so that only the values of a pass show their shapes.
	isDynamic bool
	// alignments are all that the search has asked about the bounds of slices.
	alignments []alignment
}

func undivided(g *graph, isDynamic bool) *division {
	return &division{graph: g, ways: make([]*way, len(g.nodes)), isDynamic: isDynamic}
}

// holds reports whether a new search would find the same division. That must not depend on earlier passes, which a newcomer has
// not seen.
func (d *division) holds() bool {
	hasChanged := func(a alignment) bool { return a.slice.isAlignedTo(a.period) != a.isAligned }
	return d.graph.hasResizedSlice() == d.isDynamic && !slices.ContainsFunc(d.alignments, hasChanged)
}

// layoutOf returns the layout in which a node is computed.
func (d *division) layoutOf(n *node) layout {
	if w := d.ways[n.index]; w != nil {
		return w.result
	}
	return whole
}

// passOnTerms gives a way to each op that is linear in a term. So the peers need not wait for a sum that only leads to a result.
func (d *division) passOnTerms() {
	// The peers wait for such a term anyway, and could have to wait again for what follows from it.
	isSummed := make([]bool, len(d.ways))
	for _, n := range d.graph.nodes {
		isSummed[n.index] = slices.ContainsFunc(n.readers, func(r *node) bool { return d.ways[r.index] != nil || !r.isLinearIn(n) })
	}

	for _, n := range d.graph.nodes {
		if d.ways[n.index] != nil || !n.isLive {
			continue
		}

		isTerm := func(k int) bool {
			x := n.operands[k]
			return (d.layoutOf(x) == term && !isSummed[x.index]) || (n.rule.pads && d.layoutOf(x).isCut())
		}
		at := slices.IndexFunc(n.rule.linear, isTerm)
		if at < 0 {
			continue
		}

		w := &way{result: term, operands: make([]layout, len(n.operands))}
		for i, k := range n.rule.linear {
			if i == at || n.rule.isAdditive {
				w.operands[k] = term
			}
		}
		d.ways[n.index] = w
		delete(d.blocked, n)
	}
}

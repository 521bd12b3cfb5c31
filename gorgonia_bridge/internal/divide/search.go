package divide

import (
	"cmp"
	"maps"
	"slices"
)

// The search for the rows. Nothing in a graph names them, and their number proves little: a layer may be as wide as the batch is long.
// But the rules link the axes of different nodes, and so sort all axes into classes. The rows are the class that includes an axis of
// an input, and saves the most work for the least traffic. All numbers are integers, so that all peers find the same.

// Work is counted in multiplications of a matrix product.
const (
	elementWork = 16

	// transferWork is for an element that the peers exchange, and waitWork for each time that they wait for each other. In a small
	// graph a wait counts as a part of all work, or it would outweigh any division.
	transferWork = 64
	waitWork     = 1 << 22
	waitsInAll   = 16

	// usualPeers is the number of peers for which the savings are estimated.
	usualPeers = 4

	// A class that divides less than one in so many parts of the work is not that of the rows.
	leastCoverage = 8

	// mostFinalists bounds how often the search looks for further inputs.
	mostFinalists = 6
)

// A search has what does not depend on the candidate.
type search struct {
	graph *graph
	// work is by the index of the node, and total that of all nodes that depend on an input.
	work  []int64
	total int64
	// endsInResults is set for a node of which a term can be passed on until the pass ends.
	endsInResults []bool

	// owners has the class that has first reached a cut. That keeps the search linear.
	owners     map[cutOfRows]*class
	alignments []alignment
}

// A cutOfRows is a node in a layout, for a number of rows.
type cutOfRows struct {
	version
	rows int
}

// divisionOf chooses the way of each op.
func divisionOf(g *graph) *division {
	g.findRules()
	d := undivided(g, g.hasResizedSlice())
	switch {
	case g.inspector != nil:
		d.why = "the machine has TraceExec, a logger or a watch option, which must see all rows"
		return d
	case d.isDynamic:
		d.why = "a slice has another length than when the graph was built"
		return d
	}

	s := newSearch(g)
	if rows := s.findRows(); rows != nil {
		d.rows, d.blocked = rows.rows, rows.blocked
		for n, w := range rows.ways {
			d.ways[n.index] = w
		}
		d.passOnTerms()
	} else {
		d.why = "it has only one row, or too little work that can be divided by rows"
	}
	d.alignments = s.alignments
	return d
}

func newSearch(g *graph) *search {
	s := &search{graph: g, work: make([]int64, len(g.nodes)), endsInResults: make([]bool, len(g.nodes))}
	for _, n := range slices.Backward(g.nodes) {
		s.work[n.index] = n.work()
		if n.isLive && n.hasInputs {
			s.total += s.work[n.index]
		}

		needsSum := func(r *node) bool { return !r.isLinearIn(n) || !s.endsInResults[r.index] }
		s.endsInResults[n.index] = !slices.ContainsFunc(n.readers, needsSum)
	}
	return s
}

// work estimates the time of an op.
func (n *node) work() int64 {
	size := int64(n.size)
	switch {
	case n.isGiven() || n.kind == "reshapeOp" || n.kind == "sizeOp" || n.takesAll():
		return 0
	case n.kind == "convOp":
		images, filters := n.numbers("images"), n.numbers("filters")
		return int64(images[0]*images[2]*images[3]) * int64(filters[0]*filters[1]*filters[2]*filters[3])
	case n.isProduct():
		for _, l := range n.rule.links {
			if l.result == summed {
				size *= int64(n.operands[0].shape[l.operands[0]])
			}
		}
		return max(size, elementWork*int64(n.size))
	case n.kind == "sliceOp" || n.kind == "byIndicesOp": // the operand may be a whole data set
		return elementWork * size
	case n.kind == "sliceIncrOp" || n.kind == "byIndicesOpDiffOp":
		return elementWork * int64(n.operands[1].size)
	}

	for _, x := range n.operands {
		size = max(size, int64(x.size))
	}
	return elementWork * size
}

// findRows returns the best class, with all others that can share its rows, or nil.
func (s *search) findRows() *class {
	seeds := s.seeds()
	s.owners = make(map[cutOfRows]*class)
	var classes []*class
	for _, n := range seeds {
		for axis, length := range n.shape {
			if length < leastRows {
				continue
			}
			if c := s.follow(version{n, n.cutAlong(axis, 1)}, length, nil); c != nil {
				classes = append(classes, c)
			}
		}
	}

	// A class may be small by itself, as that of one step of a sequence is. So several kinds are completed before they are compared.
	slices.SortStableFunc(classes, s.compare)
	var finalists []*class
	for _, c := range classes {
		isLike := func(other *class) bool { return other.rows == c.rows && other.cutsWeight == c.cutsWeight }
		if len(finalists) < mostFinalists && !slices.ContainsFunc(finalists, isLike) {
			s.addOtherInputs(c, seeds)
			finalists = append(finalists, c)
		}
	}

	finalists = slices.DeleteFunc(finalists, func(c *class) bool { return !s.coversEnough(c) })
	if len(finalists) == 0 {
		return nil
	}
	return slices.MinFunc(finalists, s.compare)
}

// seeds returns the nodes whose axes are candidates: the inputs, and then the nodes in which a part of an axis may have become one.
func (s *search) seeds() []*node {
	var inputs, others []*node
	for _, n := range s.graph.nodes {
		switch {
		case !n.isLive || !n.hasInputs:
		case n.isInput():
			inputs = append(inputs, n)
		case n.kind == "reshapeOp" || n.kind == "sliceOp":
			others = append(others, n)
		}
	}
	return append(inputs, others...)
}

// isInput reports whether a node is a random tensor, or a tensor without a gradient that the program gives, or a part of that.
func (n *node) isInput() bool { return n.hasInputs && (n.viewOf != nil || len(n.operands) == 0) }

func (s *search) coversEnough(c *class) bool { return c.work > 0 && c.work*leastCoverage >= s.total }

// compare puts the better class first.
func (s *search) compare(a, b *class) int {
	switch {
	case s.coversEnough(a) == s.coversEnough(b):
		return cmp.Or(cmp.Compare(b.gain, a.gain), cmp.Compare(b.rows, a.rows))
	case s.coversEnough(a):
		return -1
	}
	return 1
}

// addOtherInputs adds the classes that no op links with the rows, if they gain something: a second tower, or the loss of another step
// of a sequence.
func (s *search) addOtherInputs(rows *class, seeds []*node) {
	clear(s.owners)
	for _, v := range rows.cuts {
		s.owners[cutOfRows{v, rows.rows}] = rows
	}

	for _, n := range seeds {
		for axis, length := range n.shape {
			if length%rows.rows != 0 {
				continue
			}

			if c := s.follow(version{n, n.cutAlong(axis, length/rows.rows)}, rows.rows, rows); c != nil && c.gain > 0 {
				maps.Copy(rows.ways, c.ways)
				maps.Copy(rows.blocked, c.blocked)
				rows.work += c.work
				rows.gain += c.gain
			}
		}
	}
}

// transferOf estimates the time in which the peers exchange a node.
func (s *search) transferOf(n *node) int64 {
	return min(waitWork, s.total/waitsInAll) + transferWork*int64(n.size)
}

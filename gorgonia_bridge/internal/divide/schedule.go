package divide

import (
	"cmp"
	"slices"
)

// A schedule has the steps of a pass. It is the same for any rows, so all peers wait for each other at the same steps.
type schedule struct {
	*division
	steps []*step

	// shown has a step for each node that the pass must yield. It is a term for a gradient that is a tensor.
	shown []shownStep
	// known has the nodes of that kind that every peer has without computing: sizes, and large weights and constants for Read.
	known []*node

	versions map[version]*step
	// cuts has a layout in which a variable or a random node is cut.
	cuts map[*node]layout
	// factors has the nodes that a common pass receives.
	factors map[*node]bool
}

// A version is a node in a layout.
type version struct {
	node *node
	as   layout
}

// A step yields a version.
type step struct {
	version
	action   action
	operands []*step
	// order sorts the steps as Gorgonia's program is.
	order int
}

type action int

const (
	load    action = iota // the value of a variable or a constant
	measure               // the size of an axis of the whole
	count                 // the number of copies that this peer's repeat makes
	compute
	convert // from the layout of the operand
	snapshot
	receive // a factor from all peers
)

// A shownStep yields a node. Its step may be that of another node with the same elements.
type shownStep struct {
	node *node
	step *step
}

func newSchedule(d *division) *schedule {
	s := &schedule{division: d, versions: make(map[version]*step), cuts: make(map[*node]layout)}
	for _, n := range d.graph.nodes {
		if n.hasEffect() || d.graph.inspector != nil {
			s.get(n, d.layoutOf(n))
		}
		if n.isShown() && len(n.operands) > 0 {
			s.show(n)
		}
	}

	// Read shows an input with the rows that each peer has used. These are known only now.
	for _, n := range d.graph.nodes {
		if n.isShown() && len(n.operands) == 0 {
			s.show(n)
		}
	}

	s.finish()
	return s
}

// newCommonSchedule returns the schedule of the common pass that follows the passes of own.
func newCommonSchedule(own *schedule, f *factoring) *schedule {
	s := &schedule{division: undivided(own.graph, false), versions: make(map[version]*step), factors: f.factors}
	for _, shown := range own.shown {
		if n := shown.node; f.yields[n] {
			s.shown = append(s.shown, shownStep{n, s.get(n, whole)})
		}
	}

	s.finish()
	return s
}

func (s *schedule) finish() {
	slices.SortStableFunc(s.steps, func(a, b *step) int { return cmp.Compare(a.order, b.order) })
	s.versions = nil
}

func (s *schedule) show(n *node) {
	as := cmp.Or(s.layoutOf(n), s.cuts[n])
	isShared := n.isConstant() || (n.gradient != nil && as == whole)
	switch {
	case n.isTensorGradient():
		as = term
	case as == maxima:
		as = whole
	case (n.kind == "sizeOp" && !s.isDynamic) || (isShared && n.size > mostNumbers):
		s.known = append(s.known, n)
		return
	}

	// An op of the program may write a second result into an Iop, at any time of the pass.
	if n.kind == "Iop" && s.layoutOf(n) == whole {
		late := s.add(&step{version{n, whole}, snapshot, []*step{s.get(n, whole)}, len(s.graph.nodes)})
		s.shown = append(s.shown, shownStep{n, s.converted(late, as)})
		return
	}
	s.shown = append(s.shown, shownStep{n, s.get(n, as)})
}

// isTensorGradient reports whether a node is the gradient of a variable that has axes.
func (n *node) isTensorGradient() bool {
	return slices.ContainsFunc(n.gradientOf, func(w *node) bool { return len(w.shape) > 0 })
}

// get returns the step that yields a node in a layout. It adds that and all that it needs.
func (s *schedule) get(n *node, as layout) *step {
	if found := s.versions[version{n, as}]; found != nil {
		return found
	}

	var made *step
	switch own := s.layoutOf(n); {
	case n.takesAll() && !s.isDynamic && s.graph.inspector == nil:
		made = s.get(n.operands[len(n.operands)-1], as)
	case s.factors[n]:
		made = s.add(&step{version{n, as}, receive, nil, n.index})
	case len(n.operands) == 0 && as != term:
		made = s.source(n, as)
	case n.kind == "sizeOp" && as == whole && !s.isDynamic:
		made = s.add(&step{version{n, as}, measure, nil, n.index})
	case as == own:
		made = s.compute(n, s.ways[n.index])
	case as == whole && (n.isFree || n.kind == "repeatOp"):
		made = s.compute(n, nil)
	case as == whole || (as == term && own.isCut()):
		made = s.converted(s.get(n, own), as)
	default:
		made = s.converted(s.get(n, whole), as)
	}

	s.versions[version{n, as}] = made
	return made
}

// source adds a variable, a constant or a random node. A peer has any rows of these at no cost.
func (s *schedule) source(n *node, as layout) *step {
	if as.isCut() && s.cuts[n] == whole {
		s.cuts[n] = as
	}
	if n.isGiven() {
		return s.add(&step{version{n, as}, load, nil, n.index})
	}
	return s.add(&step{version{n, as}, compute, nil, n.index})
}

// compute adds an op. Without a way it is whole.
func (s *schedule) compute(n *node, w *way) *step {
	if w == nil {
		w = &way{operands: make([]layout, len(n.operands))}
	}

	made := &step{version: version{n, w.result}, action: compute, order: n.index}
	for k, operand := range n.operands {
		if n.kind == "repeatOp" && k == 1 && !s.isDynamic {
			made.operands = append(made.operands, s.add(&step{made.version, count, nil, n.index}))
		} else {
			made.operands = append(made.operands, s.get(operand, w.operands[k]))
		}
	}
	return s.add(made)
}

func (s *schedule) converted(from *step, as layout) *step {
	if from.as == as || (s.rows == 0 && as == term) { // the only peer that computes has the only term
		return from
	}
	return s.add(&step{version{from.node, as}, convert, []*step{from}, from.order})
}

func (s *schedule) add(made *step) *step {
	s.steps = append(s.steps, made)
	return made
}

// sums reports whether a step adds up the terms of the peers.
func (s *step) sums() bool { return s.action == convert && s.operands[0].as == term }

// gathers reports whether a step needs the rows or the maxima of the other peers.
func (s *step) gathers() bool { return s.action == convert && s.as == whole && !s.sums() }

// isCutNorm reports whether a step is batch norm of some rows, or its gradient.
func (s *step) isCutNorm() bool {
	return s.action == compute && s.as.isCut() && (s.node.kind == "BatchNormOp" || s.node.kind == "batchnormDiffOp")
}

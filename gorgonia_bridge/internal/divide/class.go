package divide

import "slices"

// A class is a candidate for the rows: all axes that the rules link with one axis of one node.
type class struct {
	*search
	rows int
	// base is the class to which this one would be added, or nil. Its ops keep their ways.
	base *class

	// An op that the class reaches gets a way, or is blocked. If several links lead to it, the first one counts.
	ways    map[*node]*way
	blocked map[*node]bool
	// cuts are in the order in which the class has reached them.
	cuts []version

	// work is that of the ops with a way. gain is the work that each peer saves, less the cost of the traffic.
	work, gain int64

	hasInput, cutsWeight, isRuledOut bool
}

// follow returns the class of a cut, or nil if that cannot be the rows or has been followed before.
func (s *search) follow(seed version, rows int, base *class) *class {
	if s.owners[cutOfRows{seed, rows}] != nil {
		return nil
	}

	c := &class{search: s, rows: rows, base: base, ways: make(map[*node]*way), blocked: make(map[*node]bool)}
	c.reach(seed)
	for i := 0; i < len(c.cuts); i++ {
		v := c.cuts[i]
		c.visit(v.node, v)
		for _, reader := range v.node.readers {
			c.visit(reader, v)
		}
	}

	if c.isRuledOut || !c.hasInput {
		return nil
	}
	c.estimate()
	return c
}

// reach adds a cut to the class.
func (c *class) reach(v version) {
	switch owner := c.owners[cutOfRows{v, c.rows}]; {
	case owner == nil:
		c.owners[cutOfRows{v, c.rows}] = c
		c.cuts = append(c.cuts, v)
	case owner != c && c.base == nil: // it is another entrance to that class
		c.isRuledOut = true
		return
	default:
		return
	}

	// A weight seldom has rows. It does if it has the shape of the batch, or is an input whose gradient the program wants.
	c.hasInput = c.hasInput || v.node.isInput()
	if v.node.gradient != nil {
		c.cutsWeight = true
		c.gain -= transferWork * int64(v.node.size) * int64(len(v.node.readers))
	}
}

// wayOf returns the way that the class or its base has given to an op, or nil.
func (c *class) wayOf(n *node) *way {
	if c.base != nil && c.base.ways[n] != nil {
		return c.base.ways[n]
	}
	return c.ways[n]
}

// visit tries to give an op a way in which its result, or one of its operands, has a cut.
func (c *class) visit(n *node, v version) {
	// A Concat may have thousands of operands. Each would fail in the same way, after a look at all others.
	if len(n.operands) == 0 || c.wayOf(n) != nil || (c.blocked[n] && n.kind == "concatOp") {
		return
	}

	for port := resultPort; port < len(n.operands); port++ {
		if n.port(port) != v.node {
			continue
		}
		if w := c.wayFor(n, port, v.as); w != nil && c.claim(n, w) {
			return
		}
	}
	c.block(n, v)
}

// wayFor returns the way of an op in which a port has a layout, or nil.
func (c *class) wayFor(n *node, port int, as layout) *way {
	if n.rule.keepsOrder {
		return c.wayInOrder(n, as)
	}

	axis, step, _ := n.port(port).axisOf(as, c.rows)
	at := slices.IndexFunc(n.rule.links, func(l link) bool { return l.axisAt(port) == axis })
	if at < 0 {
		return nil
	}

	l := n.rule.links[at]
	layouts := make([]layout, 0, 1+len(n.operands))
	for port := resultPort; port < len(n.operands); port++ {
		switch x, axis := n.port(port), l.axisAt(port); {
		case axis == none:
			layouts = append(layouts, whole)
		case axis == summed:
			layouts = append(layouts, term)
		case axis == maximized:
			layouts = append(layouts, maxima)
		case x.shape[axis]%(c.rows*step) != 0:
			return nil
		default:
			layouts = append(layouts, x.cutAlong(axis, step))
		}
	}

	if isSlice := n.kind == "sliceOp" || n.kind == "sliceIncrOp"; isSlice && l.operands[0] == n.along {
		a := alignment{n, c.rows * step, n.isAlignedTo(c.rows * step)}
		c.alignments = append(c.alignments, a)
		if !a.isAligned {
			return nil
		}
	}
	return &way{layouts[0], layouts[1:]}
}

// wayInOrder is wayFor for an op that keeps the order of the elements.
func (c *class) wayInOrder(n *node, as layout) *way {
	w := &way{result: as, operands: make([]layout, len(n.operands))}
	for port := resultPort; port < len(n.operands); port++ {
		x := n.port(port)
		if x.size == 1 {
			continue
		}

		if _, _, fits := x.axisOf(as, c.rows); !fits {
			return nil
		}
		if port != resultPort {
			w.operands[port] = as
		}
	}
	return w
}

// claim gives an op its way, and its partners the same rows. It reports whether they all can have them.
func (c *class) claim(n *node, w *way) bool {
	claimed, ways := []*node{n}, []*way{w}
	for _, partner := range n.partners {
		if partner != n {
			claimed, ways = append(claimed, partner), append(ways, c.wayFor(partner, 0, w.operands[0]))
		}
	}
	if slices.Contains(ways, nil) {
		return false
	}

	for i, n := range claimed {
		w := ways[i]
		c.ways[n] = w
		delete(c.blocked, n)
		c.isRuledOut = c.isRuledOut || n.cutsWeightOfOneRow(w)

		if w.result.isCut() {
			c.reach(version{n, w.result})
		}
		for k, as := range w.operands {
			if as.isCut() {
				c.reach(version{n.operands[k], as})
			}
		}
	}
	return true
}

// cutsWeightOfOneRow reports whether a way divides the weight of a layer that gets a single row. Such a graph has no rows, and its
// features must not be taken for them.
func (n *node) cutsWeightOfOneRow(w *way) bool {
	if !n.isProduct() || n.isBackward {
		return false
	}

	for k, factor := range n.operands {
		if factor.kind == "transposeOp" {
			factor = factor.operands[0]
		}
		if factor.viewOf == nil || !w.operands[k].isCut() || !n.operands[1-k].shape.IsVectorLike() {
			continue
		}

		// A matrix without a gradient is a frozen weight if the product sums over the cut, and else the batch of a regression.
		if factor.hasWeights || (w.result == term && !factor.shape.IsVectorLike()) {
			return true
		}
	}
	return false
}

// block notes an op that must be computed whole. The rows probably go on in the same axis of its other tensors.
func (c *class) block(n *node, v version) {
	c.blocked[n] = true
	if n.viewOf != nil {
		return
	}

	axis, step, _ := v.node.axisOf(v.as, c.rows)
	for port := resultPort; port < len(n.operands); port++ {
		if x := n.port(port); !x.isGiven() && x.hasInputs && axis < len(x.shape) && x.shape[axis] == v.node.shape[axis] {
			c.reach(version{x, x.cutAlong(axis, step)})
		}
	}
}

// estimate sets the work and the gain.
func (c *class) estimate() {
	for n, w := range c.ways {
		c.work += c.search.work[n.index]
		if !n.isFree && c.needsTransfer(n, w.result) {
			c.gain -= c.transferOf(n)
		}
	}
	c.gain += c.work - c.work/int64(min(c.rows, usualPeers))
}

// needsTransfer reports whether some reader of a node cannot use the layout in which that is computed.
func (c *class) needsTransfer(n *node, as layout) bool {
	if !as.isCut() {
		isCut := func(r *node) bool { return c.wayOf(r) != nil }
		return as == maxima || !c.endsInResults[n.index] || slices.ContainsFunc(n.readers, isCut)
	}

	return slices.ContainsFunc(n.readers, func(r *node) bool {
		w := c.wayOf(r)
		if w == nil {
			return !r.rule.pads
		}
		for k, x := range r.operands {
			if x == n && w.operands[k] != as {
				return true
			}
		}
		return false
	})
}

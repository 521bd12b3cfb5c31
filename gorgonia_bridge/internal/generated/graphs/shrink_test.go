package graphs

import "slices"

// shrink returns a smaller graph that still fails, for the reader of a failure.
func shrink(g *graph, fails func(*graph) bool) *graph {
	for hasShrunk := true; hasShrunk; {
		hasShrunk = false
		for i := len(g.values) - 1; i >= 0; i-- {
			for _, simplify := range simplifications {
				smaller := g.clone()
				isValid := i < len(smaller.values) && simplify(smaller, smaller.values[i]) && smaller.mend()
				if isValid && smaller.isRefitted() == g.isRefitted() && fails(smaller) {
					g, hasShrunk = smaller, true
				}
			}
		}
	}
	return g
}

// Each of the simplifications changes a graph at one value, and reports whether it has applied.
var simplifications = []func(g *graph, v *value) bool{
	// Remove a value that nothing reads. If it is the loss, an operand takes its place, or the graph has none.
	func(g *graph, v *value) bool { return g.remove(v, 0) },
	func(g *graph, v *value) bool { return v == g.loss && g.remove(v, 1) },

	// Replace a result by a leaf with its numbers.
	func(g *graph, v *value) bool { return g.makeLeaf(v, input, noGradient) },
	func(g *graph, v *value) bool { return g.makeLeaf(v, weight, bound) },

	// Look at less.
	func(_ *graph, v *value) bool {
		isWatched := v.isRead || v.isInspected || v.keptFrom != never || v.gradientKeptFrom != never
		v.isRead = false
		v.isInspected = false
		v.keptFrom, v.gradientKeptFrom = never, never
		return isWatched
	},
}

func (g *graph) clone() *graph {
	clone := *g
	clone.values = nil
	clones := make(map[*value]*value)
	for _, v := range g.values {
		c := *v
		c.operands = nil
		for _, x := range v.operands {
			c.operands = append(c.operands, clones[x])
		}
		clones[v] = &c
		clone.values = append(clone.values, &c)
	}

	clone.loss = clones[g.loss]
	return &clone
}

func (g *graph) remove(v *value, nextLoss int) bool {
	if len(g.readersOf(v)) > 0 || len(g.values) == 1 {
		return false
	}

	g.values = slices.DeleteFunc(g.values, func(x *value) bool { return x == v })
	if v == g.loss {
		g.loss = nil
		if nextLoss < len(v.operands) && len(v.operands[nextLoss].shape) == 0 {
			g.loss = v.operands[nextLoss]
		}
	}
	return true
}

func (g *graph) makeLeaf(v *value, r role, gradient gradientKind) bool {
	if !isResult(v) || v == g.loss {
		return false
	}

	v.role, v.gradient = r, gradient
	v.call = call{}
	v.isInspected = false
	v.feeds = slices.Repeat([]feed{whole}, len(g.passes))
	v.keptFrom, v.gradientKeptFrom = never, never
	return true
}

// mend removes the gradients that a simplified graph has no longer. It reports whether the program keeps only what it may.
func (g *graph) mend() bool {
	trainable := g.trainable()
	for _, v := range g.values {
		if !slices.Contains(trainable, v) {
			v.gradient = noGradient
			v.gradientKeptFrom = never
		}
		v.isInspected = v.isInspected && g.isDifferentiated(v)
	}
	if !slices.ContainsFunc(g.values, isTrained) {
		g.loss = nil
	}

	breaksRule := func(v *value) bool { return v.keptFrom != never && !slices.Contains(g.keepableFrom(v), v.keptFrom) }
	return !slices.ContainsFunc(g.values, breaksRule)
}

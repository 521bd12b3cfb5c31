package graphs

import "slices"

// shrink returns a smaller graph that still fails, for the reader of a failure.
func shrink(g *graph, fails func(*graph) bool) *graph {
	for hasShrunk := true; hasShrunk; {
		hasShrunk = false
		for i := len(g.values) - 1; i >= 0; i-- {
			for _, simplify := range simplifications {
				smaller := g.clone()
				if i >= len(smaller.values) || !simplify(smaller, smaller.values[i]) {
					continue
				}

				smaller.mend()
				if fails(smaller) {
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
		isWatched := v.isRead || v.isInspected
		v.isRead = false
		v.isInspected, v.isGradientRead = false, false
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
	if len(g.readersOf(v)) > 0 || len(g.values) == 1 || g.shiftsNoise(v) {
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
	if !isResult(v) || v == g.loss || g.shiftsNoise(v) {
		return false
	}

	v.role, v.gradient = r, gradient
	v.call = call{}
	v.isInspected, v.isGradientRead = false, false
	v.feeds = slices.Repeat([]feed{whole}, len(g.passes))
	return true
}

// shiftsNoise reports whether a later call would get other random numbers without v.
func (g *graph) shiftsNoise(v *value) bool {
	later := g.values[slices.Index(g.values, v)+1:]
	return countsAsRandom(v) && slices.ContainsFunc(later, func(x *value) bool { return x.isRandom })
}

// mend removes the gradients that a simplified graph has no longer.
func (g *graph) mend() {
	trainable := g.trainable()
	for _, v := range g.values {
		if !slices.Contains(trainable, v) {
			v.gradient = noGradient
		}
		v.isInspected = v.isInspected && g.isDifferentiated(v)
		v.isGradientRead = v.isGradientRead && v.isInspected
	}
	if !slices.ContainsFunc(g.values, isTrained) {
		g.loss = nil
	}
}

package divide

import (
	"cmp"
	"slices"
)

// The form in which each gradient travels. That of a dense layer is the product of two factors with a row for each row of the
// batch: the layer's input, and the gradient of its output. That of an embedding has only the rows that were looked up. Such
// factors are often far smaller than the gradient. The peers then gather them in place of summing their terms, and each computes
// the gradient of the whole batch, in a common pass (common.go). Poseidon calls them sufficient factors (Zhang and others, 2017).
//
// No op is singled out. The search goes back from a gradient until it meets nodes that are cut, and compares the cost of that with
// the cost of the sum. So it also finds the steps of a recurrent layer, tied weights, and a bias whose factor travels anyway.

// LinkCosts has what an element costs on the links, in multiplications. Among n peers, each pays (n-1)/n of it.
type LinkCosts struct{ Sum, Gather int64 }

// BetweenHosts is for links of 10 Gbit/s with encryption; slower ones only gain more. A core with AVX2 multiplies about 384 times in
// the time that it spends on an element there. A peer sends each element of a sum twice, and each element of a factor once.
var BetweenHosts = LinkCosts{Sum: 2 * 384, Gather: 384}

// WithinHost is for shared memory. There only embeddings and very small batches gain.
var WithinHost = LinkCosts{Sum: 48, Gather: 24}

const (
	// opWork is what any op costs, however small. It also bounds the search.
	opWork = 1 << 11
	// leastGain makes up for a further collective in each pass.
	leastGain = 1 << 21
	// slowLink is about how many times as long a transfer takes at 1 Gbit/s, beyond what the pass hides.
	slowLink = 3
)

// A factoring says what the common pass yields, and from what.
type factoring struct {
	// yields has gradients, and results with rows that are too large for Part.Numbers.
	yields map[*node]bool
	// factors are the nodes that the peers gather.
	factors map[*node]bool
}

// A factorSearch has the choices that have been made so far.
type factorSearch struct {
	factoring
	*division
	peers int64
	costs LinkCosts

	// has holds the factors, and the nodes that the common pass computes.
	has map[*node]bool
}

// factoringOf returns nil if all gradients are summed.
func factoringOf(s *schedule, peers int, costs LinkCosts) *factoring {
	if s.rows == 0 || peers < 2 || costs == (LinkCosts{}) {
		return nil
	}

	f := &factorSearch{
		factoring: factoring{yields: make(map[*node]bool), factors: make(map[*node]bool)},
		division:  s.division, peers: int64(peers), costs: costs, has: make(map[*node]bool),
	}
	gain := f.chooseResults(s.shown) + f.chooseGradients(s.shown)
	if gain < leastGain {
		return nil
	}
	f.recomputeFactors(gain / 2)
	return &f.factoring
}

// chooseResults takes those that would otherwise be gathered after the pass. It returns the cost that no longer delays the step.
func (f *factorSearch) chooseResults(all []shownStep) (gain int64) {
	for _, shown := range all {
		n := shown.node
		if !shown.step.as.isCut() || n.size <= mostNumbers {
			continue
		}

		if a := f.attempt(n, f.gatheringOf(n)+opWork, true); a != nil {
			f.accept(a)
			f.yields[n] = true
			gain += f.gatheringOf(n)
		}
	}
	return gain
}

// chooseGradients takes those that cost less than their sums, and returns the difference.
func (f *factorSearch) chooseGradients(all []shownStep) (gain int64) {
	var gradients []*node
	for _, shown := range all {
		if shown.node.isTensorGradient() {
			gradients = append(gradients, shown.node)
		}
	}
	slices.SortStableFunc(gradients, func(a, b *node) int { return cmp.Compare(b.size, a.size) })

	// The second round finds those whose factors have been paid for by a later one.
	for _, n := range slices.Concat(gradients, gradients) {
		if f.yields[n] {
			continue
		}

		// The peer's own pass is spared an op or two.
		if a := f.attempt(n, f.costs.Sum*int64(n.size)+2*opWork, true); a != nil {
			f.accept(a)
			f.yields[n] = true
			gain += a.budget
		}
	}
	return gain
}

// recomputeFactors drops each factor that follows from the earlier ones for less than its transfer, as the output of a narrow
// layer does, or the gradient of a loss. On a slow link a transfer takes longer than its cost says, so it also drops dearer ones,
// until it has spent a spare part of the gain. A fast link keeps the rest.
func (f *factorSearch) recomputeFactors(spare int64) {
	for _, n := range f.graph.nodes {
		if !f.factors[n] {
			continue
		}

		delete(f.has, n)
		excess := min(spare, (slowLink-1)*f.gatheringOf(n))
		if a := f.attempt(n, f.gatheringOf(n)+excess, false); a != nil {
			f.accept(a)
			delete(f.factors, n)
			spare -= max(excess-a.budget, 0)
		}
		f.has[n] = true
	}
}

func (f *factorSearch) gatheringOf(n *node) int64 { return f.costs.Gather * int64(n.size) }

// An attempt looks for what the common pass lacks for one node.
type attempt struct {
	*factorSearch
	mayGather bool

	// budget is what is left of the cost that it may have.
	budget int64
	// added has the new nodes, and true for those that are gathered.
	added map[*node]bool
}

// attempt returns nil if the node cannot be had for the budget.
func (f *factorSearch) attempt(n *node, budget int64, mayGather bool) *attempt {
	a := &attempt{factorSearch: f, mayGather: mayGather, budget: budget, added: make(map[*node]bool)}
	if !a.add(n) {
		return nil
	}
	return a
}

func (f *factorSearch) accept(a *attempt) {
	for n, isGathered := range a.added {
		f.has[n] = true
		if isGathered {
			f.factors[n] = true
		}
	}
}

// add reports whether the common pass can have a node, with all that it needs.
func (a *attempt) add(n *node) bool {
	if _, isAdded := a.added[n]; isAdded || a.has[n] || n.isGiven() || n.kind == "sizeOp" {
		return true
	}

	switch {
	case n.kind == "im2colOp" || n.kind == "col2imOp": // the compiler's convolution does without them
		return false
	case n.takesAll():
		return a.add(n.operands[len(n.operands)-1])
	case a.mayGather && a.layoutOf(n).isCut() && !n.isFree:
		a.added[n] = true
		return a.spend(a.gatheringOf(n))
	case !n.canBeRepeated() || !a.spend(opWork+a.extraWork(n)):
		return false
	}

	a.added[n] = false
	operands := n.operands
	if n.kind == "repeatOp" { // its shape gives the count
		operands = operands[:1]
	}
	return !slices.ContainsFunc(operands, func(x *node) bool { return !a.add(x) })
}

func (a *attempt) spend(cost int64) bool {
	a.budget -= cost
	return a.budget >= 0
}

// extraWork returns what it costs to compute a node in the common pass, in the unit of LinkCosts.
func (f *factorSearch) extraWork(n *node) int64 {
	switch w := f.ways[n.index]; {
	case w == nil || w.result != term:
		return n.work() * f.peers / (f.peers - 1)
	case slices.ContainsFunc(w.operands, layout.isCut): // the peer is spared its own term
		return n.work()
	}
	return 0 // a term is as large as the whole
}

// canBeRepeated reports whether an op yields the same again, from nothing but its operands and the seed.
func (n *node) canBeRepeated() bool {
	return opKinds[n.kind].ruleFor != nil && n.state() == 0 && n.kind != "Iop"
}

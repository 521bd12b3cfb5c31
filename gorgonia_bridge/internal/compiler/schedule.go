package compiler

import (
	"slices"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Which instructions form a chain (chain.go). There is one rule: an op that can be cut into parts joins the chain before it,
// if each of its parts needs only the same part of that chain's results. Other instructions make way: they move ahead of the
// chain if they do not depend on it, and else behind it.

// A chainPlan is a chain while the program is compiled.
type chainPlan struct {
	members []*instruction
	// behind has the instructions that must wait for the end of the chain.
	behind []*instruction
	// holdsUp is set if one of them does more than reshape a result.
	holdsUp bool

	// parts divides the parts of all members. bytes is the size of the largest tensor that is cut.
	parts, bytes int

	// These are by registers.
	madeBy     map[int]*instruction // of the members
	reads      map[int]bool         // by a member
	readsWhole map[int]bool         // by a member, for each of its parts
	madeBehind map[int]bool
	readBehind map[int]bool
}

// formChains reorders the program so that the members of each chain follow each other.
func (t *tape) formChains() {
	var order []*instruction
	var open *chainPlan
	finish := func() {
		if open != nil {
			order = append(append(order, open.members...), open.behind...)
			open = nil
		}
	}

	for i := range t.program {
		in := &t.program[i]
		switch {
		case in.removed:
			order = append(order, in)
		case open != nil && t.mayJoin(open, in):
			open.add(in)
		case t.mayBegin(in):
			finish()
			open = newChainPlan()
			open.add(in)
		case open == nil || !t.isPure(in):
			finish()
			order = append(order, in)
		case open.precedes(in) || open.waitsBehind(in):
			open.putBehind(in)
		default:
			order = append(order, in)
		}
	}
	finish()

	t.reorder(order)
}

// reorder invalidates all pointers to instructions.
func (t *tape) reorder(order []*instruction) {
	program := make([]instruction, len(order))
	first := 0 // of the latest chain, whose members follow each other
	for i, in := range order {
		program[i] = *in
		if in.chain != nil {
			if in.chain.members[0] == in {
				first = i
			}
			in.chain.members[i-first] = &program[i]
		}
	}
	t.program, t.producers = program, nil
}

// isPure reports whether an instruction does nothing but compute its result from its operands, so that it can run at any time.
func (t *tape) isPure(in *instruction) bool {
	switch {
	case t.batches:
		return false
	case in.op == nil: // it loads an input
		return true
	case in.fast != nil:
		return !isRandomOp(in.op) && !isNormOp(in.op)
	}

	name := unexported.Kind(in.op)
	isScalarArithmetic := (name == "elemBinOp" || name == "elemUnaryOp") && in.node.IsScalar()
	return isScalarArithmetic || name == "constantScalar" || name == "constantTensor"
}

// canBeCut reports whether an instruction has a partition that a chain may use.
func (t *tape) canBeCut(in *instruction) bool {
	return in.fast != nil && in.fast.partition != nil && !t.batches
}

// mayBegin reports whether an instruction is large enough to gain from blocks and threads.
func (t *tape) mayBegin(in *instruction) bool {
	return t.canBeCut(in) && in.cutBytes() >= blocking.Current.Smallest
}

// cutBytes returns the size of the largest of the result and the operands that the partition cuts.
func (in *instruction) cutBytes() int {
	longest := 0
	if !in.fast.partition.sumsParts {
		longest = lengthOf(in.node)
	}
	for _, use := range in.fast.partition.operands {
		if !use.isWhole {
			longest = max(longest, use.length)
		}
	}
	return longest * int(in.fast.dtype.Size())
}

// mayJoin reports whether an instruction can be the next member of a chain, and should be.
func (t *tape) mayJoin(c *chainPlan, in *instruction) bool {
	if in.fast == nil || c.waitsBehind(in) {
		return false
	}

	if in.fast.dtype != c.members[0].fast.dtype {
		return false
	}

	// These two ops touch no element, so they need no partition.
	if name := unexported.Kind(in.op); name == "reshapeOp" || name == "sizeOp" {
		from := c.madeBy[in.reads[0]]
		return from != nil && from.yieldsParts() && (name == "reshapeOp" || sizeAxis(in.op) < from.node.Shape().Dims())
	}

	if !t.canBeCut(in) || !c.suitsOperands(in) {
		return false
	}
	if in.fast.over >= 0 && c.readsWhole[in.reads[in.fast.over]] {
		return false // the next block still needs what it would overwrite
	}

	// An op that has nothing to do with the chain is worth its place only while the chain holds up nothing.
	touches := slices.ContainsFunc(in.reads, func(r int) bool { return c.madeBy[r] != nil || c.reads[r] })
	if !c.precedes(in) && !(t.mayBegin(in) && (touches || !c.holdsUp)) {
		return false
	}

	own := in.cutBytes() / in.fast.partition.parts
	joined := max(c.bytes, in.cutBytes()) / gcd(c.parts, in.fast.partition.parts)
	return joined <= max(blocking.Current.LargestPart, min(own, c.bytes/c.parts))
}

// yieldsParts reports whether the result of a member is a tensor, of which each block computes its own piece.
func (in *instruction) yieldsParts() bool {
	if p := in.fast.partition; p != nil {
		return !p.sumsParts
	}
	return unexported.Kind(in.op) == "reshapeOp"
}

// suitsOperands reports whether each operand that the chain computes is there when a part of an instruction needs it.
func (c *chainPlan) suitsOperands(in *instruction) bool {
	for k, use := range in.fast.partition.operands {
		from := c.madeBy[in.reads[k]]
		switch {
		case from == nil:
		case unexported.Kind(from.op) == "sizeOp":
			if !use.isWhole {
				return false
			}
		case use.isWhole || !from.yieldsParts() || use.length != lengthOf(from.node):
			return false
		}
	}
	return true
}

// precedes reports whether a member must run before an instruction.
func (c *chainPlan) precedes(in *instruction) bool {
	if in.fast != nil && in.fast.over >= 0 && c.reads[in.reads[in.fast.over]] {
		return true
	}
	return slices.ContainsFunc(in.reads, func(r int) bool { return c.madeBy[r] != nil })
}

// waitsBehind is precedes for the instructions behind the chain.
func (c *chainPlan) waitsBehind(in *instruction) bool {
	if in.fast != nil && in.fast.over >= 0 && c.readBehind[in.reads[in.fast.over]] {
		return true
	}
	return slices.ContainsFunc(in.reads, func(r int) bool { return c.madeBehind[r] })
}

func newChainPlan() *chainPlan {
	return &chainPlan{
		madeBy: map[int]*instruction{}, reads: map[int]bool{}, readsWhole: map[int]bool{},
		madeBehind: map[int]bool{}, readBehind: map[int]bool{},
	}
}

func (c *chainPlan) add(in *instruction) {
	in.chain = c
	c.members = append(c.members, in)
	c.madeBy[in.write] = in

	p := in.fast.partition
	if p == nil {
		return
	}
	c.parts = gcd(c.parts, p.parts)
	c.bytes = max(c.bytes, in.cutBytes())
	for k, use := range p.operands {
		c.reads[in.reads[k]] = true
		c.readsWhole[in.reads[k]] = c.readsWhole[in.reads[k]] || use.isWhole
	}
}

func (c *chainPlan) putBehind(in *instruction) {
	c.behind = append(c.behind, in)
	c.madeBehind[in.write] = true
	c.holdsUp = c.holdsUp || unexported.Kind(in.op) != "reshapeOp"
	for _, r := range in.reads {
		c.readBehind[r] = true
	}
}

func gcd(a, b int) int {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

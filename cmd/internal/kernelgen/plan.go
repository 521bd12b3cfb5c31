package main

import (
	"math/bits"
	"slices"
)

// A loop evaluates formulas for each element of some arrays, which are arguments of the function.
type loop struct {
	stores  []*value
	length  string // the argument with the number of elements
	scalars string // the argument that is, or points to, the numbers of scalar; may be empty

	// hasTail allows any length. Otherwise the arrays are a multiple of iterationBytes.
	hasTail bool
	// ahead, if not 0, prefetches all arrays at this distance in bytes.
	ahead int
}

// iterationBytes is how much of each array one iteration handles: one vector of AVX2, or two of NEON.
const iterationBytes = 32

// A machine tells the planner about an instruction set.
type machine struct {
	registers int
	vectors   int // in one iteration

	// overwrites returns the operand whose register the instruction for v also uses for its result, or -1.
	overwrites func(v *value) int
	// readsFromMemory returns the operand of v that needs no register if it is a constant, or -1.
	readsFromMemory func(v *value) int
}

// A plan has the instructions of a loop, in order and with their registers.
type plan struct {
	setup, body, tail []*step
	arrays            []string
}

// A step computes one vector of a value.
type step struct {
	*value
	vector   int // which one of the iteration
	inputs   []*step
	register int // for the result, or inMemory

	isKept  bool // it is computed before the loop, and keeps its register
	lastUse *step
}

const inMemory = -1

// plan keeps as many invariant values in registers as the other values leave room for. The rest are computed or
// loaded for each use.
func (m machine) plan(l loop) plan {
	_, uses := m.schedule(l, nil)
	var invariants []*value
	count := map[*value]int{}
	for _, v := range uses {
		if count[v] == 0 {
			invariants = append(invariants, v)
		}
		count[v]++
	}
	slices.SortStableFunc(invariants, func(a, b *value) int { return count[b] - count[a] })

	for kept := len(invariants); kept >= 0; kept-- {
		p, _ := m.schedule(l, invariants[:kept])
		if m.allocate(slices.Concat(p.setup, p.body, p.tail)) {
			return p
		}
	}
	panic("a formula needs more registers than there are")
}

// A scheduler lists the steps of formulas, each after those of its operands.
type scheduler struct {
	machine
	steps []*step
	kept  map[*value]*step
	done  map[*value][]*step // the values of this iteration, by vector
	uses  []*value           // each use of an invariant that a register could keep
}

// schedule returns a plan without registers, and scheduler.uses.
func (m machine) schedule(l loop, kept []*value) (plan, []*value) {
	s := scheduler{machine: m, kept: map[*value]*step{}}
	for _, v := range kept {
		s.kept[v] = s.emit(v, 0)
		s.kept[v].isKept = true
	}

	p := plan{setup: s.steps}
	p.body = s.iteration(l, m.vectors)
	if l.hasTail {
		p.tail = s.iteration(l, 1)
	}

	for _, st := range p.body {
		if st.array != "" && !slices.Contains(p.arrays, st.array) {
			p.arrays = append(p.arrays, st.array)
		}
	}
	return p, s.uses
}

// iteration stores only after all loads, so that a formula never reads what another one has written.
func (s *scheduler) iteration(l loop, vectors int) []*step {
	s.steps = nil
	s.done = map[*value][]*step{}
	var results []*value
	for _, st := range l.stores {
		results = append(results, st.operands[0])
	}

	for _, result := range longestFirst(results) {
		s.compute(result, vectors)
	}
	for _, st := range l.stores {
		s.compute(st, vectors)
	}
	return s.steps
}

// compute alternates between the vectors, whose instructions can overlap.
func (s *scheduler) compute(v *value, vectors int) {
	if v == nil || v.isInvariant() || s.done[v] != nil {
		return
	}
	for _, operand := range longestFirst(v.operands[:]) {
		s.compute(operand, vectors)
	}
	for vector := range vectors {
		s.done[v] = append(s.done[v], s.emit(v, vector))
	}
}

// longestFirst orders formulas by their longest chain of operations. The processor then starts on that early, and few
// results wait for it in registers.
func longestFirst(formulas []*value) []*value {
	return slices.SortedStableFunc(slices.Values(formulas), func(a, b *value) int { return b.depth() - a.depth() })
}

// emit appends the step for a value whose operands are invariant or have been computed.
func (s *scheduler) emit(v *value, vector int) *step {
	st := &step{value: v, vector: vector}
	for i, operand := range v.operands {
		if operand != nil {
			st.inputs = append(st.inputs, s.input(v, i, vector))
			st.inputs[i].lastUse = st
		}
	}
	s.steps = append(s.steps, st)
	return st
}

// input returns the step that yields operand i of v.
func (s *scheduler) input(v *value, i, vector int) *step {
	switch operand := v.operands[i]; {
	case !operand.isInvariant():
		return s.done[operand][vector]
	case operand.op == opConstant && i == s.readsFromMemory(v):
		return &step{value: operand, register: inMemory}
	case i == s.overwrites(v):
		return s.emit(operand, 0) // copying a kept register would take time from the arithmetic, unlike a load
	case s.kept[operand] != nil:
		return s.kept[operand]
	default:
		s.uses = append(s.uses, operand)
		return s.emit(operand, 0)
	}
}

// allocate gives each step a register, and reports whether there are enough.
func (m machine) allocate(steps []*step) bool {
	free := uint64(1)<<m.registers - 1
	for _, st := range steps {
		var released uint64
		for _, in := range st.inputs {
			if in.lastUse == st && !in.isKept && in.register != inMemory {
				released |= 1 << in.register
			}
		}

		// If an operand that the instruction overwrites is still needed, the emitter first copies it to the register of
		// the result. That must then not hold another operand.
		choice := free | released
		if i := m.overwrites(st.value); i >= 0 {
			choice = released & (1 << st.inputs[i].register)
			if choice == 0 {
				choice = free
			}
		}
		if choice == 0 {
			return false
		}

		free |= released
		if st.op != opStore {
			st.register = bits.TrailingZeros64(choice)
			free &^= 1 << st.register
		}
	}
	return true
}

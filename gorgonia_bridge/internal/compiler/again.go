package compiler

import (
	"slices"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// The backward pass needs many results of the forward pass, which must be stored until then. Some differ from another such result
// only by a number or a broadcast, as x/2 and 1 + tanh do in a GELU. To compute them again in the later chain is faster than to
// store and load them, and needs no memory. The same loop runs on the same operands, so no bit changes.

// A use is an instruction that reads a register.
type use struct {
	at int
	// stretch counts the ops before it that no chain can cross.
	stretch int
}

// computeAgain gives the late readers of such a result a copy of its instruction.
func (t *tape) computeAgain() {
	uses, stretches := t.uses()
	before := make(map[int][]instruction) // the copies, by the places of their first readers

	for i := range t.program {
		in := &t.program[i]
		from, isCheap := t.cheapFrom(in)
		if !isCheap {
			continue
		}

		all := uses[in.write]
		first := slices.IndexFunc(all, func(u use) bool { return u.stretch > stretches[i] })
		isOutsideOfChains := func(u use) bool { return !t.canBeCut(&t.program[u.at]) }
		if first < 0 || slices.ContainsFunc(all, isOutsideOfChains) {
			continue
		}

		// The operand must be kept until then anyway.
		late, ofOperand := all[first:], uses[from]
		if stretch := late[0].stretch; late[len(late)-1].stretch != stretch || ofOperand[len(ofOperand)-1].stretch < stretch {
			continue
		}

		again := in.copy(len(uses))
		for _, u := range late {
			t.program[u.at].readInstead(in.write, again.write)
		}
		before[late[0].at] = append(before[late[0].at], again)
		uses = append(uses, late)
		uses[in.write] = all[:first]
		in.removed = first == 0
	}

	program := make([]instruction, 0, len(uses))
	for i, in := range t.program {
		program = append(append(program, before[i]...), in)
	}
	t.program, t.producers = program, nil
}

// uses returns those of each register in their order, and the stretch of each instruction.
func (t *tape) uses() (uses [][]use, stretches []int) {
	uses, stretches = make([][]use, len(t.program)), make([]int, len(t.program))
	stretch := 0
	for i := range t.program {
		in := &t.program[i]
		if in.removed {
			continue
		}

		if in.op != nil && !t.canBeCut(in) && unexported.Kind(in.op) != "reshapeOp" && !in.node.IsScalar() {
			stretch++
		}
		stretches[i] = stretch
		for _, r := range in.reads {
			uses[r] = append(uses[r], use{i, stretch})
		}
	}
	return uses, stretches
}

// cheapFrom returns the only large operand of a large result that takes one simple operation for each element.
func (t *tape) cheapFrom(in *instruction) (register int, isCheap bool) {
	if in.removed || in.isTaken() || !t.canBeCut(in) || unexported.Kind(in.op) != "elemBinOp" || isTensorOp(in.op, power) {
		return 0, false
	}

	operands, length := in.fast.partition.operands, lengthOf(in.node)
	large := slices.IndexFunc(operands, func(use operandUse) bool { return use.length == length })
	if large < 0 || operands[1-large].length == length || in.cutBytes() < blocking.Current.Smallest {
		return 0, false
	}
	return in.reads[large], true
}

// copy returns the instruction with another register for its result.
func (in *instruction) copy(write int) instruction {
	again, fast := *in, *in.fast
	again.fast, again.reads, again.write = &fast, slices.Clone(in.reads), write
	return again
}

func (in *instruction) readInstead(old, register int) {
	for k, r := range in.reads {
		if r == old {
			in.reads[k] = register
		}
	}
}

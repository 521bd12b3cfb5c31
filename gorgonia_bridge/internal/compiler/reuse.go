package compiler

import (
	"runtime"
	"slices"
	"unsafe"
	"weak"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Gorgonia gives every result new memory in every pass, so a program may keep the value of a node without copying it.
// Nothing tells a machine that the program has fetched a value. So the outputs of the model, which programs collect at any
// time, are never reused. The other results are reused once a garbage collection has shown that the program drops them.

// A reuseCheck finds the results that the program keeps for longer than a pass. In the first passes every
// result gets new memory, as in Gorgonia. Then a garbage collection shows which of them are still in use.
type reuseCheck struct {
	// first and last are the first and the last fastOp of a pass.
	first, last *fastOp

	// isChecking is set until the garbage collection.
	isChecking bool
	passes     int
	// earlier has the results of the finished passes, and current those of the pass in progress.
	earlier, current []watchedResult

	garbage collector
	stores  storeTrial
}

type watchedResult struct {
	op     *fastOp
	memory weak.Pointer[byte]
}

// checkedPasses is the number of passes before memory is reused.
const checkedPasses = 2

// planReuse prepares the check, and exempts the outputs from it.
func (t *tape) planReuse() {
	check := t.reuse
	check.isChecking = true

	for _, in := range t.program {
		if in.removed || in.fast == nil {
			continue
		}
		if check.first == nil {
			check.first = in.fast
		}
		check.last = in.fast
	}
	t.markOutputs()
}

// markOutputs finds the results of the forward pass that no later layer reads: predictions, and the terms of the loss.
func (t *tape) markOutputs() {
	// The maps are by registers.
	ofInputs := t.dependOnInputs()
	isRead, isForward, feedsLayer, isShown := map[int]bool{}, map[int]bool{}, map[int]bool{}, map[int]bool{}

	for _, in := range slices.Backward(t.program) {
		if in.removed || in.kind == "alloc" {
			continue
		}

		// What only the gradients read is a part of the backward pass, although Gorgonia does not mark it. The
		// exceptions are the loss, which has a gradient, and the terms that the user has built too.
		forward := in.op == nil || t.usersTerms[in.node]
		if !forward && len(in.node.DerivOf()) == 0 && !t.terms[in.node] {
			forward = in.node.Deriv() != nil || isForward[in.write] || !isRead[in.write]
		}
		isOutput := isShown[in.write] || (in.op != nil && forward && ofInputs[in.write] && !feedsLayer[in.write])
		if in.fast != nil {
			in.fast.isOutput = isOutput
		}

		for k, r := range slices.Concat(in.reads, in.bypasses) {
			isRead[r] = true
			isForward[r] = isForward[r] || forward
			feedsLayer[r] = feedsLayer[r] || (forward && (in.isLayer() || feedsLayer[in.write]))
			isShown[r] = isShown[r] || (isOutput && in.mayShare(k))
		}
	}
}

// dependOnInputs returns the registers whose values do not follow from weights and constants alone, as a penalty does.
func (t *tape) dependOnInputs() map[int]bool {
	depends := map[int]bool{}
	for _, in := range t.program {
		switch {
		case in.removed || in.node == nil:
		case in.node.IsVar():
			depends[in.write] = !slices.Contains(t.weights, in.node)
		default:
			isRandom := unexported.Kind(in.op) == "randomOp"
			depends[in.write] = isRandom || slices.ContainsFunc(in.reads, func(r int) bool { return depends[r] })
		}
	}
	return depends
}

// isLayer reports whether an instruction is a convolution, or a product that does not end in a single number.
func (in *instruction) isLayer() bool {
	if unexported.Kind(in.op) == "convOp" {
		return true
	}
	return unexported.Kind(in.op) == "linAlgBinOp" && in.node.Shape().TotalSize() > 1
}

// mayShare reports whether the result of an instruction may have the memory of its operand k.
func (in *instruction) mayShare(k int) bool {
	if in.fast != nil {
		return in.fast.over == k || unexported.Kind(in.op) == "reshapeOp"
	}
	return in.op != nil && !in.node.IsScalar() && !in.isLayer() // the program's own op may return its operand
}

// beginPass is called before the first fastOp of a pass.
func (c *reuseCheck) beginPass() {
	c.garbage.collectIfDue()
	c.stores.beginPass()
}

// watch is called when an op has got new memory.
func (c *reuseCheck) watch(s *fastOp) {
	if c.isChecking && !s.isOutput {
		c.current = append(c.current, watchedResult{s, weak.Make(unsafe.SliceData(s.kept.Raw))})
	}
}

// endPass is called when the last fastOp of a pass has computed v.
func (c *reuseCheck) endPass(v gorgonia.Value) {
	if !c.isChecking {
		c.stores.endPass()
		return
	}

	c.passes++
	if c.passes < checkedPasses {
		c.earlier = append(c.earlier, c.current...)
		c.current = nil
		return
	}

	_ = gorgonia.UnsafeLet(c.last.node, v) // the machine does this later; until then the node holds the old result
	runtime.GC()

	// An op that writes to its home is not looked at again, so it stays held.
	for _, result := range c.earlier {
		result.op.held = result.op.held && result.op.home != nil
	}
	for _, result := range c.earlier {
		result.op.held = result.op.held || result.memory.Value() != nil
		if result.op.home != nil {
			result.op.kept = nil
		}
	}

	c.earlier = nil
	c.current = nil
	c.isChecking = false
}

package compiler

import (
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// The value of an input can be a view with gaps, or a tensor that is transposed only by its strides. The loops of this
// package decline such operands, and many of Gorgonia's ops read their memory as if it were flat. So the first op that
// reads one puts a flat copy into its register, for the rest of the pass. The node keeps the view.

// findSuspects marks the first reader of each tensor that no fastOp has computed.
func (t *tape) findSuspects() {
	isSuspect := make(map[int]bool) // by register
	for i := range t.program {
		in := &t.program[i]
		if in.removed {
			continue
		}

		for _, r := range in.reads {
			if isSuspect[r] && !readsViews(in.op) {
				in.suspects = append(in.suspects, r)
				isSuspect[r] = false
			}
		}
		isSuspect[in.write] = in.fast == nil && !in.node.IsScalar()
	}
}

// readsViews reports whether an op handles any view, and needs at most a part of it. The view may be a whole data set.
func readsViews(op gorgonia.Op) bool {
	return unexported.Kind(op) == "sliceOp" || unexported.Kind(op) == "sizeOp"
}

package divide

import (
	"math/rand/v2"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
)

// A Receiver gets the gradient of a variable while the backward pass goes on. Either function may be nil.
type Receiver struct {
	// Home may be called once in a pass, for memory that the gradient can be written to. It may return nil. If there is an Add,
	// the memory must be zero, and the pass does not read it after that call.
	Home func() []byte

	// Add is called as soon as the gradient is complete. It is zero outside of rows, unless that is nil. If Add returns false, the
	// machine adds the gradient as BindDualValues does.
	Add func(gradient []byte, rows *rowset.Set) (isAdded bool)
}

// Whole returns the hooks of a machine whose passes are never divided or repeated. Such a pass need not wait for its end with the
// gradients of tensors: it hands each to the Receiver of its variable, and the next pass reuses their memory.
//
// peeks has nodes that the caller wants to see although they are not readable. A pass stores their values there, until the next.
func Whole(receiverOf func(variable *gorgonia.Node) Receiver, peeks map[*gorgonia.Node]*gorgonia.Value) Hooks {
	return Hooks{
		Created: func(m *Machine) { m.receivers = &receivers{receiverOf, peeks} },
		Run:     func(m *Machine) error { return m.RunAlone(rand.Uint64()) },
		isWhole: true,
	}
}

// receivers has the arguments of Whole.
type receivers struct {
	of    func(variable *gorgonia.Node) Receiver
	peeks map[*gorgonia.Node]*gorgonia.Value
}

func (rs *receivers) connectPeeks(b *passBuilder) {
	for _, s := range b.schedule.steps {
		if peek := rs.peeks[s.node.source]; peek != nil && s.action == compute && !s.node.isShown() {
			b.connect(s, output{take: func(v gorgonia.Value) error {
				*peek = v
				return nil
			}})
		}
	}
}

// A handover gives a gradient to the receivers of its variables.
type handover struct {
	*delivery
	receivers []Receiver
	// rows is set if the compiler knows them.
	rows *rowset.Set
}

// canBeHandedOver reports whether a node is the gradient of a tensor, and has memory that belongs to the pass.
func (n *node) canBeHandedOver() bool { return n.isTensorGradient() && len(n.operands) > 0 }

func (d *delivery) handTo(rs *receivers) output {
	h := &handover{delivery: d}
	for _, w := range d.node.gradientOf {
		h.receivers = append(h.receivers, rs.of(w.source))
	}

	// A second variable, or a Read, needs the gradient after the first receiver has had it.
	o := output{take: h.take, isLent: true}
	if len(h.receivers) == 1 && len(d.node.targets) == 0 {
		o.home = h.receivers[0].Home
	}
	if h.receivers[0].Add != nil {
		o.rows = func(rows *rowset.Set) { h.rows = rows }
	}
	return o
}

func (h *handover) take(v gorgonia.Value) error {
	if h.memory = h.node.elementsOf(v); h.memory == nil {
		return h.node.misfit(v)
	}
	h.isAdded = true

	for i, w := range h.node.gradientOf {
		if add := h.receivers[i].Add; add != nil && add(h.memory, h.rows) {
			continue
		}
		if w.accumulates {
			if err := w.addToGradient(v); err != nil {
				return err
			}
		}
	}
	return nil
}

package divide

import "gorgonia.org/gorgonia"

// A wholePass computes all rows, straight into the memory that it delivers.
type wholePass struct {
	*pass
	// deliveries includes those that are known.
	deliveries, known []*delivery
}

// newWholePass delivers the gradients like any other node if rs is nil.
func newWholePass(g *graph, isDynamic bool, rs *receivers) *wholePass {
	s := newSchedule(undivided(g, isDynamic))
	b := newPassBuilder(s, alonePlace)
	w := new(wholePass)

	byNode := make(map[*node]*delivery)
	for _, shown := range s.shown {
		d := &delivery{node: shown.node}
		w.deliveries = append(w.deliveries, d)
		byNode[d.node] = d

		// Two variables may have one tensor for their gradients, so no op may read the first after the second is added.
		o := output{take: d.take, home: d.home, isLent: len(d.node.gradientOf) > 0}
		if d.node.kind == "reshapeOp" && !o.isLent && byNode[d.node.operands[0]] != nil {
			o.take = d.sharingWith(byNode[d.node.operands[0]])
		}
		if rs != nil && d.node.canBeHandedOver() {
			o = d.handTo(rs)
		}
		b.connect(shown.step, o)
	}
	if rs != nil {
		rs.connectPeeks(b)
	}
	for _, n := range s.known {
		w.known = append(w.known, &delivery{node: n})
	}

	w.deliveries = append(w.deliveries, w.known...)
	w.pass = b.finish()
	return w
}

// sharingWith returns a take that lets a reshape have the memory of its operand, as in Gorgonia.
func (d *delivery) sharingWith(operand *delivery) func(gorgonia.Value) error {
	return func(v gorgonia.Value) error {
		if elements := d.node.elementsOf(v); elements != nil && len(operand.node.gradientOf) == 0 && isSameMemory(elements, operand.memory) {
			d.memory = elements
			return nil
		}
		return d.take(v)
	}
}

func (w *wholePass) run(seed uint64) error {
	defer resetAll(w.deliveries)
	if err := w.pass.run(seed, nil); err != nil {
		return err
	}
	if err := w.deliver(w.deliveries, w.known); err != nil {
		return err
	}

	w.norms.deliverOwn()
	return nil
}

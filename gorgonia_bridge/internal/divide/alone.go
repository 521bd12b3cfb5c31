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
	b := newPassBuilder(s, alonePlace, nil)
	w := new(wholePass)

	// firsts has the first delivery of each step that is not a gradient.
	firsts := make(map[*step]*delivery)
	for _, shown := range s.shown {
		d := &delivery{node: shown.node}
		w.deliveries = append(w.deliveries, d)

		o := d.output()
		switch from := shown.step; {
		case rs != nil && d.node.canBeHandedOver():
			o = d.handTo(rs)
		case o.isLent:
		case firsts[from] != nil:
			o = output{take: d.sharingWith(firsts[from]), shares: true}
		case from.node.kind == "reshapeOp" && firsts[from.operands[0]] != nil:
			o.take = d.sharingWith(firsts[from.operands[0]])
			fallthrough
		default:
			firsts[from] = d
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

// sharingWith returns a take that lets a node have the memory of one with the same elements, as a reshape has in Gorgonia.
func (d *delivery) sharingWith(first *delivery) func(gorgonia.Value) error {
	return func(v gorgonia.Value) error {
		if d.node.elementsOf(v) != nil && len(first.memory) == d.node.bytes() {
			d.memory = first.memory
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

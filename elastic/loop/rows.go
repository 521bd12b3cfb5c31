package loop

import (
	"fmt"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
)

// Rows says that this pass writes only to these rows of a parameter's gradient, and to those of other calls in
// the same pass. They are indices of the first axis of the shape that Param has got; they may be in any order, and
// repeat. The Trainer then neither reads nor zeroes the other rows, which the update must not write to either.
//
//	t.Param("items", w, dw, 1_000_000, 16)
//	for shard := range t.Shards(samples) {
//		t.Rows("items", backward(shard.Samples))
//		if t.Step() {
//			for _, row := range t.Touched("items") {
//				update(w[16*row:][:16], dw[16*row:][:16])
//			}
//		}
//	}
//
// In a pass without a call any row may have been written. The first passes, and a part of the gradient in each
// later one, are checked: if another row is not zero, a warning names it, and Rows has no more effect.
func (t *Trainer) Rows(name string, touched []int) {
	i, ok := t.table("Rows", name)
	if !ok {
		return
	}
	all := t.model.params[i].shape[0]
	for _, row := range touched {
		if row < 0 || row >= all {
			t.fail(fmt.Errorf("loop: Rows(%q) with row %d, want 0 to %d", name, row, all-1))
			return
		}
	}
	switch {
	case !t.inPass:
		t.fail(fmt.Errorf("loop: Rows(%q) outside of a pass: call it before Step", name))
	case t.adapter.Times(i) > 0:
		t.fail(fmt.Errorf("loop: Rows(%q) after Ready: call it before", name))
	default:
		t.adapter.Rows(i).Touch(touched)
	}
}

// Touched returns the rows of a parameter in which the mean gradient is not zero, in ascending order. It is for
// the update, when Step has returned true, and valid until the next pass. These are the rows of all peers, and the
// same on all, except in local steps.
func (t *Trainer) Touched(name string) []int {
	i, ok := t.table("Touched", name)
	if !ok {
		return nil
	}
	if !t.updates {
		t.fail(fmt.Errorf("loop: Touched(%q) outside of an update: call it when Step has returned true", name))
		return nil
	}
	p := &t.model.params[i]
	mean, _ := t.adapter.Rows(i).OfMean()
	if rows, _, _ := p.touched.Shape(); rows == 0 {
		p.touched = rowset.New(mean.Shape())
	}
	p.touched.Clear()
	p.touched.Include(mean)
	p.touched.Narrow(p.gradient.Bytes())
	return p.touched.List()
}

// table returns the index of a parameter that has rows, or records an error of the named call.
func (t *Trainer) table(call, name string) (i int, ok bool) {
	switch i, ok = t.model.index[name]; {
	case !ok:
		t.fail(fmt.Errorf("loop: %s(%q), but Param has no such name", call, name))
	case t.model.learns(i):
		t.fail(fmt.Errorf("loop: %s(%q) of weights that the program changes itself: attach them with Param", call, name))
	case t.model.params[i].flat:
		t.fail(fmt.Errorf("loop: %s(%q), but its rows are not known: give Param a shape, as in t.Param(%[2]q, w, dw, rows, width)", call, name))
	default:
		return i, true
	}
	return 0, false
}

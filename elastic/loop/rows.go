package loop

import (
	"fmt"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
)

// Rows declares which rows of a parameter's gradient this pass writes to. Several calls in one pass add
// up. The rows are indices into the first axis of the shape given to Param; they may be in any order, and
// may repeat. The Trainer then neither reads nor zeroes the other rows, and the update must not write to
// them.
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
// In a pass without a call of Rows, any row may be written. The Trainer checks the whole gradient in the
// first passes, and a part of it in each later pass. If an undeclared row is not zero, it logs a warning
// and ignores Rows for that parameter from then on.
func (t *Trainer) Rows(name string, touched []int) {
	i, ok := t.table("Rows", name)
	if !ok {
		return
	}
	all := t.model.params[i].shape[0]
	for _, row := range touched {
		if row < 0 || row >= all {
			t.fail(fmt.Errorf("loop: Rows(%q) was called with row %d, expected 0 to %d", name, row, all-1))
			return
		}
	}
	switch {
	case !t.inPass:
		t.fail(fmt.Errorf("loop: Rows(%q) was called outside of a pass: call it before Step", name))
	case t.adapter.Times(i) > 0:
		t.fail(fmt.Errorf("loop: Rows(%q) was called after Ready: call Rows first", name))
	default:
		t.adapter.Rows(i).Touch(touched)
	}
}

// Touched returns the rows of a parameter in which the mean gradient is not zero, in ascending order. Call
// it after Step has returned true; the result is valid until the next pass. It includes the rows that
// other peers have written and is the same on all peers, except with local steps.
func (t *Trainer) Touched(name string) []int {
	i, ok := t.table("Touched", name)
	if !ok {
		return nil
	}
	if !t.updates {
		t.fail(fmt.Errorf("loop: Touched(%q) was called outside of an update: call it when Step has returned true", name))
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
		t.fail(fmt.Errorf("loop: %s(%q): no parameter with this name was attached with Param", call, name))
	case t.model.learns(i):
		t.fail(fmt.Errorf("loop: %s(%q) does not apply to a parameter attached with Weights: attach it with Param", call, name))
	case t.model.params[i].flat:
		t.fail(fmt.Errorf("loop: %s(%q): the parameter's rows are not known: give Param a shape, as in t.Param(%[2]q, w, dw, rows, width)", call, name))
	default:
		return i, true
	}
	return 0, false
}

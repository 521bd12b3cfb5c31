package adapter

import (
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/sparse"
	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// This file spares a step the work on rows of gradients that are zero, as most of an embedding's are. Each
// gradient has sets of the rows that may not be zero, on which gradient.go works; they are full unless the
// framework names the rows with Touch. A sparse.Summer decides which buckets travel as rows, and searches the
// gradients whose sets are full.

// touched holds the rows of one gradient that may not be zero.
type touched struct {
	pass rowset.Set // that the current pass has written
	step rowset.Set // that all passes of the step have; after deliver those of the mean
	sum  rowset.Set // in gradient.sum

	packed []byte // the rows of the mean, for a RowTaker; nil: they are in the gradient

	named   bool // Touch or TouchAll was called in this pass
	checked bool // so was check
	told    bool // the rows of all passes of the step were named, so the update is trusted to keep to those of the mean
	clean   bool // the gradient's slot in the arena of the means is zero

	checks int  // so far
	wrong  bool // a check has failed, so Touch is ignored

	huge bool // see useHugePages
}

// rows returns an empty set for the rows of a parameter.
func (p Param) rows() rowset.Set {
	if p.scalar() || p.ColMajor || p.Flat {
		width := sparse.Width(p.Len())
		return rowset.New(p.Len()/width, width, p.Size)
	}
	return rowset.New(p.Shape[0], p.Len()/p.Shape[0], p.Size)
}

func newTouched(p Param) touched {
	t := touched{pass: p.rows(), step: p.rows(), sum: p.rows()}
	t.endPass()
	return t
}

func (t *touched) endPass() {
	t.pass.Fill()
	t.named, t.checked = false, false
}

func (t *touched) endStep() {
	t.clean, t.packed = t.clean && !t.step.Full(), nil
	t.step.Clear()
	t.endPass()
}

// Rows is what a framework and an Adapter tell each other about the rows of one gradient.
type Rows struct {
	adapter *Adapter
	param   int
}

// Rows returns those of gradient i.
func (a *Adapter) Rows(i int) Rows { return Rows{a, i} }

func (r Rows) touched() *touched { return &r.adapter.gradients.each[r.param].touched }

// Touch says that this pass writes only to these rows, and to those of other calls. They are indices of the
// first axis, and may repeat. Without a call any row may have been written.
func (r Rows) Touch(rows []int) {
	t := r.touched()
	all, _, _ := t.pass.Shape()
	if t.wrong || r.adapter.reducer.summer.Mode == sparse.Never || len(rows) > all/2 { // then a search is as cheap as a list
		r.TouchAll()
		return
	}
	if !t.named {
		t.pass.Clear()
	}
	t.named = true
	t.pass.Insert(rows...)
}

// TouchAll is Touch for all rows.
func (r Rows) TouchAll() {
	r.touched().named = true
	r.touched().pass.Fill()
}

// OfPass returns the rows that may not be zero, once the pass has completed the gradient. It is for a gradient
// that is not at home, and whose memory is x.
func (r Rows) OfPass(x array.Array) *rowset.Set {
	r.adapter.gradients.check(r.param, &r.touched().pass, x)
	return &r.touched().pass
}

// OfMean returns the rows of the mean that may not be zero, during the update. An update that writes to other
// rows, or to the other home, must fill the set. A RowTaker may also get the elements of these rows, none of which
// is zero; the gradient itself is then all zero.
func (r Rows) OfMean() (rows *rowset.Set, packed []byte) {
	return &r.touched().step, r.touched().packed
}

// A RowTaker is a Framework whose update can take the rows of a mean as they were summed, one after the other. That
// saves writing them to the gradient, reading them there, and zeroing them.
type RowTaker interface {
	TakesRows(i int) bool // asked before each update
}

const (
	wholeChecks = 3         // the first checks read the whole gradient
	checkBytes  = 128 << 10 // the others this much, and go round it
)

// check looks for a row of gradient i, which is x, that is not zero although it is not among rows. That row
// would be neither sent nor zeroed.
func (gs *gradients) check(i int, rows *rowset.Set, x array.Array) {
	t := &gs.each[i].touched
	if t.checked || rows.Full() {
		return
	}
	all, width, size := rows.Shape()
	lo, hi := 0, all
	if t.checked, t.checks = true, t.checks+1; t.checks > wholeChecks {
		each := max(1, checkBytes/(width*size))
		lo = t.checks % ((all + each - 1) / each) * each
		hi = min(lo+each, all)
	}
	if row := rows.Outside(x.Bytes(), lo, hi); row >= 0 {
		t.wrong, t.clean = true, false
		rows.Fill()
		gs.warn(fmt.Sprintf("row %d of the gradient of %q is not zero, but is not among the rows that were declared as touched. "+
			"From now on all its rows are searched, which is slower", row, gs.params[i].Name))
	}
}

// collectRows adds the rows of the pass that has ended to those of the step. more is true if passes follow.
func (gs *gradients) collectRows(i int, more bool) {
	g := &gs.each[i]
	t := &g.touched
	if !g.home {
		gs.check(i, &t.pass, g.grad)
	}
	if t.step.Include(&t.pass); g.home && !more { // at home the passes add up
		gs.check(i, &t.step, g.grad)
	}
	t.told = !t.step.Full()
}

// elements yields gradient i, summed over this peer's passes, in parts; it leaves out rows that are known to be zero.
func (gs *gradients) elements(i int) iter.Seq[array.Array] {
	return func(yield func(array.Array) bool) {
		g := &gs.each[i]
		for part := range g.touched.step.Packed(gs.sumOf(g).Bytes()) {
			if !yield(array.Over(part, gs.params[i].Size)) {
				return
			}
		}
	}
}

// deliverRows is deliver for a bucket that was summed by rows.
func (gs *gradients) deliverRows(b bucket, v *sparse.Vector) {
	for i, p := range b.parts {
		g := &gs.each[p.param]
		t, to := &g.touched, g.grad
		switch {
		case g.home:
			if to = gs.means().at(p); !t.clean {
				to.Zero()
			}
			if t.told {
				t.step.Zero(gs.own().at(p).Bytes())
			}
			gs.framework.Show(p.param, 1-gs.local)
		case g.passes > 0:
			t.pass.Zero(to.Bytes())
		default:
			t.step.Zero(to.Bytes())
		}
		t.clean = g.home && t.told
		t.step.Assign(v.Tables[i].Sum.Rows)
		if f, ok := gs.framework.(RowTaker); ok && t.clean && f.TakesRows(p.param) {
			t.packed = v.Tables[i].Sum.Values
		} else {
			v.Tables[i].Store(to.Bytes())
		}
	}
}

// useHugePages moves gradient i and its weights to huge pages, if they are slices of the program. It does so once,
// when the end of a step has zeroed the whole gradient: all its pages are then in use anyway.
func (gs *gradients) useHugePages(i int) {
	g := &gs.each[i]
	if !gs.distinct || g.touched.huge || !g.touched.step.Full() {
		return
	}
	g.touched.huge = true

	rowset.UseHugePages(g.grad.Bytes())
	if weights, err := gs.framework.Weights(i); err == nil {
		rowset.UseHugePages(weights.Bytes())
	}
}

// vector returns a bucket as a Summer takes it.
func (gs *gradients) vector(b bucket) *sparse.Vector {
	v := new(sparse.Vector)
	for _, p := range b.parts {
		v.Tables = append(v.Tables, sparse.Table{At: (p.off - b.parts[0].off) / b.size, Rows: &gs.each[p.param].touched.step})
	}
	return v
}

// dirty notes that an all-reduce writes the means of a bucket.
func (gs *gradients) dirty(b bucket) {
	for _, p := range b.parts {
		gs.each[p.param].touched.clean = false
	}
}

// hold decides which buckets of a step wait for the count of their rows. A compression method takes whole tensors.
func (r *reducer) hold() {
	f, gs := &r.inFlight, r.gradients
	r.summer.Begin(f.comm, r.steps())
	f.countsRows = f.comm.Size() > 1 && r.method() == nil
	for k, v := range gs.vectors {
		if f.held = append(f.held, f.countsRows && r.summer.Holds(v)); !f.held[k] {
			gs.dirty(gs.buckets[k])
		}
	}
}

// byRows reports whether bucket k was summed by rows.
func (r *reducer) byRows(k int) bool { return r.inFlight.held[k] && r.gradients.vectors[k].ByRows() }

// countRows counts this peer's rows, and forgets those of buckets that go by an all-reduce.
func (r *reducer) countRows() {
	f, gs := &r.inFlight, r.gradients
	if !f.countsRows {
		return
	}
	gs.allocate()
	for k, v := range gs.vectors {
		v.Dense, v.Idle = vectorOf(gs.means().bucket(gs.buckets[k])), f.weights.Mine == 0
		for i, p := range gs.buckets[k].parts {
			v.Tables[i].From = gs.sumOf(&gs.each[p.param]).Bytes()
		}
		if r.summer.Look(v); f.held[k] {
			continue
		}
		for _, p := range gs.buckets[k].parts { // there are so many rows that it is faster to take all
			t := &gs.each[p.param].touched
			t.step.Fill()
			t.told = false
		}
	}
}

// sumRows sums the held buckets for which rows are faster.
func (r *reducer) sumRows(ctx context.Context) error {
	f, gs := &r.inFlight, r.gradients
	if !f.countsRows {
		return nil
	}
	for k, v := range gs.vectors {
		for i, p := range gs.buckets[k].parts {
			if v.Tables[i].From = gs.sumOf(&gs.each[p.param]).Bytes(); gs.scaled.is {
				v.Tables[i].From = gs.scaled.arena.at(p).Bytes()
			}
		}
	}
	err := r.summer.Sum(ctx, gs.vectors, 1/f.weights.Total)
	for k, b := range gs.buckets {
		switch {
		case r.byRows(k):
			f.rowsEnded = time.Now()
		case f.held[k]:
			gs.dirty(b)
		}
	}
	return err
}

// hash returns that of the means of bucket k.
func (r *reducer) hash(k int) (hash uint64) {
	gs := r.gradients
	if !r.byRows(k) {
		return vectorOf(gs.means().bucket(gs.buckets[k])).Hash()
	}
	for _, t := range gs.vectors[k].Tables {
		hash = 31*hash + allreduce.Of(t.Sum.Values).Hash()
	}
	return hash
}

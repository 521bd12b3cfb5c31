package solver

import (
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// Steps on some rows of a parameter. Where a gradient of zero changes neither a weight nor the solver's state, as
// with SGD and AdaGrad, the other rows are skipped without changing a bit of the result.

// Sparse is for package gorgonia_bridge: it is a parameter that reports which rows of its gradient may be
// nonzero. The optimizers of this package accept such parameters in Step.
type Sparse interface {
	gorgonia.ValueGrad
	// Rows returns a set of rows outside of which the gradient is zero. If packed is not nil, it has the elements
	// of these rows, none of which is zero, and the memory of Grad is all zero.
	Rows() (rows *rowset.Set, packed []byte)
}

// takeRows sets the rows of the gradient, unless it is faster to take all.
func (it *item) takeRows(n gorgonia.ValueGrad) {
	s, ok := n.(Sparse)
	if !ok {
		return
	}
	rows, packed := s.Rows()
	it.rows, it.packed = rows, array.Array{}
	if packed != nil {
		it.packed = array.Over(packed, it.g.Size())
	}
	if all, _, _ := rows.Shape(); rows.Len() > all/3 || isScalar(n.Value()) {
		it.unpack()
		it.rows = nil
	}
}

// unpack moves packed rows to the gradient's own memory.
func (it *item) unpack() {
	if it.packed.Len() > 0 {
		it.rows.Unpack(it.g.Bytes(), it.packed.Bytes(), it.rows.List())
		it.packed = array.Array{}
	}
}

// unpackAll is unpack for parameters that a solver of Gorgonia will get.
func unpackAll(model []gorgonia.ValueGrad) {
	for _, n := range model {
		grad, err := n.Grad()
		if err != nil {
			continue
		}
		if g, err := memoryOf(grad); err == nil {
			it := item{g: g}
			it.takeRows(n)
			it.unpack()
		}
	}
}

// zero zeroes the gradient.
func (it *item) zero() {
	switch {
	case it.rows == nil:
		it.g.Zero()
	case it.packed.Len() == 0:
		it.rows.Zero(it.g.Bytes())
	}
}

// usable is usableArray of the gradient.
func (it *item) usable(p *packer) bool {
	switch {
	case it.rows == nil:
		return usableArray(it.g)
	case it.packed.Len() > 0:
		return usableArray(it.packed)
	}
	for block := range slices.Chunk(it.rows.List(), it.rows.BlockLen()) {
		if !usableArray(p.pack(0, it.g, it.rows, block)) {
			return false
		}
	}
	return true
}

// squares is sumOfSquares of the gradient, bit for bit.
func (it *item) squares(p *packer) float64 {
	if it.rows == nil {
		return sumOfSquares(it.g)
	}
	var total float64
	var sums [lanes]float64
	_, width, _ := it.rows.Shape()
	end, done := 0, 0 // of the block that sums are of; rows
	for rows := range slices.Chunk(it.rows.List(), it.rows.BlockLen()) {
		g := p.gradient(it, it.rows, rows, done)
		for k, row := range rows {
			for j := range width {
				i := row*width + j
				if i >= end {
					total, sums, end = total+sumOfLanes(sums), [lanes]float64{}, (i/block+1)*block
				}
				sums[i%lanes] += square(g.At(k*width + j))
			}
		}
		done += len(rows)
	}
	return total + sumOfLanes(sums)
}

// A packer copies rows together, so that one call of a kernel updates many.
type packer struct {
	block  item
	memory [4][]byte // for gradient, weights and state
}

// pack returns some rows of a, in memory i.
func (p *packer) pack(i int, a array.Array, set *rowset.Set, rows []int) array.Array {
	if a.Len() == 0 {
		return a
	}
	p.memory[i] = set.Pack(p.memory[i][:0], a.Bytes(), rows)
	return array.Over(p.memory[i], a.Size())
}

// gradient returns some rows of the gradient, which follow the first done of a set.
func (p *packer) gradient(it *item, set *rowset.Set, rows []int, done int) array.Array {
	if _, width, _ := set.Shape(); it.packed.Len() > 0 {
		return it.packed.Part(done*width, (done+len(rows))*width)
	}
	return p.pack(0, it.g, set, rows)
}

// update calls kernel with a set of rows of a parameter, in blocks, and copies the results back.
func (p *packer) update(it *item, set *rowset.Set, kernel func(it *item, lo, hi int)) {
	done := 0
	for rows := range slices.Chunk(set.List(), set.BlockLen()) {
		p.block = item{
			g: p.gradient(it, set, rows, done), w: p.pack(1, it.w, set, rows), slot: it.slot,
			kept: [2]array.Array{p.pack(2, it.kept[0], set, rows), p.pack(3, it.kept[1], set, rows)},
		}
		kernel(&p.block, 0, p.block.w.Len())
		for i, a := range [...]array.Array{it.w, it.kept[0], it.kept[1]} {
			if a.Len() > 0 {
				set.Unpack(a.Bytes(), p.memory[1+i], rows)
			}
		}
		done += len(rows)
	}
}

// updateWhole updates a parameter, and leaves out the rows that the algorithm does not change.
func (s *Solver) updateWhole(it *item) {
	rows, h := it.rows, &s.hyper
	switch {
	case s.algorithm.zeros == skipped && it.packed.Len() == 0:
		rows = it.slot.nonZeroRows(it)
	case s.algorithm.zeros == moved, s.algorithm.zeros == harmless && !it.slot.excluded && (h.l2 > 0 || h.decay > 0):
		rows = nil
	}
	if rows == nil {
		it.unpack()
		s.update(it, 0, it.w.Len())
	} else {
		s.packer.update(it, rows, s.update)
	}
}

// nonZeroRows returns the rows in which the gradient is not zero, or nil if these are all.
func (sl *slot) nonZeroRows(it *item) *rowset.Set {
	if sl.rows.Clear(); it.rows == nil {
		sl.rows.Fill()
	} else {
		sl.rows.Include(it.rows)
	}
	sl.rows.Narrow(it.g.Bytes())
	if all, _, _ := sl.rows.Shape(); sl.rows.Len() == all {
		return nil
	}
	return &sl.rows
}

// setRows gives the slot the shape of the rows of a parameter.
func (sl *slot) setRows(v gorgonia.Value) error {
	if colMajor(v) {
		return fmt.Errorf("solver: parameter %q is column-major, but SparseAdam needs contiguous rows: copy it to a row-major tensor", sl.name)
	}
	rows := 1
	if shape := v.Shape(); len(shape) > 0 {
		rows = shape[0]
	}
	if now, _, _ := sl.rows.Shape(); now != rows {
		sl.rows = rowset.New(rows, sl.len/rows, sl.size)
	}
	return nil
}

// zeros says what an algorithm does with a row whose gradient is zero.
type zeros uint8

const (
	moved    zeros = iota // it changes, as by momentum
	harmless              // nothing changes, unless there is weight decay
	skipped               // it is left out by definition
)

// skipsZeros reports whether a gradient of zero changes nothing.
func (r *updateRule) skipsZeros() bool {
	return r.l1 == 0 && r.l2 == 0 && r.clip >= 0 && (r.rule == ruleSGD || r.rule == ruleRMSProp && r.beta2 == 1 && r.eps > 0)
}

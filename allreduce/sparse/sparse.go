// Package sparse sums vectors in which most rows are zero, such as the gradients of embeddings, by sending only
// the other rows and their numbers.
//
// This package serves ringrun itself, and programs and adapters that sum sparse gradients themselves.
//
// The peers count their rows, and compare the predicted times of both ways (cost.go). If rows are faster, each
// peer gets those of all others in one all-gather, and adds them in the order of an all-reduce (merge.go). So the
// way changes no bit of the result. Rows are never rounded by a lossy codec.
//
// AllReduce does that for one vector. A Summer serves a training loop, which sums the same vectors in every step.
// All peers call, in this order:
//
//	s.Begin(c, step)
//	for each vector, when it is complete:
//		s.Look(v)
//		if !s.Holds(v) { start its all-reduce }
//	err := s.Sum(ctx, vectors, by)
//	for each vector that s holds:
//		if v.ByRows() { take its tables' Sum } else { all-reduce it }
//	s.Keep()
//
// A vector is held back for the count if it was sparse when it was last counted, and in the first step on a
// communicator. The others cost nothing, except for an estimate in every 32nd step.
package sparse

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/sparse/breakeven"
	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
)

// A Mode says when vectors travel as rows. All peers must have the same.
type Mode string

// The modes.
const (
	Auto   Mode = "auto" // when that is faster
	Always Mode = "always"
	Never  Mode = "never"
)

// A Vector is what would otherwise be summed by one all-reduce. It consists of tables, and of zeros between them.
type Vector struct {
	Dense  allreduce.Vector // the argument of that all-reduce, of float32 or float64; only its type and length count
	Tables []Table          // in ascending order
	Idle   bool             // this peer contributes zeros, whatever its tables hold

	dense  bool // the last count that was kept has found an all-reduce to be faster
	next   bool // the same for the last count
	byRows bool
}

// ByRows reports whether the last Summer.Sum has summed the vector.
func (v *Vector) ByRows() bool { return v.byRows }

// A Table is a part of a Vector.
type Table struct {
	At   int         // its first element in the vector
	From []byte      // this peer's elements
	Rows *rowset.Set // those of From that may not be zero; Look may narrow a full set

	// The result of a sum by rows. It is valid until the next one.
	Sum struct {
		Rows   []int  // in which any bit is set, in ascending order
		Values []byte // their elements
	}

	count int // of this peer's rows, exact or estimated
}

// large reports whether it may pay to count the rows.
func (t *Table) large() bool {
	rows, width, size := t.Rows.Shape()
	return breakeven.Large(rows, rows*width*size)
}

// Store writes the rows of the sum to a table in which the others are zero.
func (t *Table) Store(x []byte) { t.Rows.Unpack(x, t.Sum.Values, t.Sum.Rows) }

// blockWidth is the width of rows where nothing is known about them: a cache line of float32.
const blockWidth = 16

// Cut appends tables for elements lo to hi of the vector, which belong to a tensor that begins at element
// start, or before the vector if that is negative. Incomplete rows at the ends become tables of their own.
// A width of 0 is for a tensor of unknown shape.
func (v *Vector) Cut(lo, hi, start, width int) {
	width = cmp.Or(width, blockWidth)
	head := min((width-(lo-start)%width)%width, hi-lo)
	tail := (hi - lo - head) % width
	for _, n := range []int{head, hi - lo - head - tail, tail} {
		if n > 0 {
			rows := rowset.New(max(1, n/width), min(n, width), v.Dense.Type().Size())
			v.Tables = append(v.Tables, Table{At: lo, Rows: &rows})
		}
		lo += n
	}
}

// Take makes the tables those in x, which is like Dense, with nothing known about their rows.
func (v *Vector) Take(x allreduce.Vector) {
	for i := range v.Tables {
		t := &v.Tables[i]
		t.From = t.in(x)
		t.Rows.Fill()
	}
}

// Store writes the sums to x, which is like Dense. It is zero, or is the vector that Take has got.
func (v *Vector) Store(x allreduce.Vector) {
	for i := range v.Tables {
		t := &v.Tables[i]
		t.Rows.Zero(t.in(x))
		t.Store(t.in(x))
	}
}

// in returns the table's part of a vector.
func (t *Table) in(x allreduce.Vector) []byte {
	rows, width, _ := t.Rows.Shape()
	return x.Slice(t.At, t.At+rows*width).Bytes()
}

// Width returns a width for rows that divide memory of unknown shape without a remainder.
func Width(elements int) int { return min(elements&-elements, blockWidth) }

// AllReduce replaces x, of float32 or float64 in rows of a width, by the sum over all peers. It sends only the
// rows that are not zero if that is faster, with the result of Comm.AllReduce without a lossy codec. A width of 0
// means that it is not known. Each call searches all of x, and lets the peers count; a Summer saves that.
func AllReduce(ctx context.Context, c *allreduce.Comm, x allreduce.Vector, width int) error {
	if t := x.Type(); t != allreduce.Float32 && t != allreduce.Float64 || width < 0 {
		return fmt.Errorf("%w: cannot sum %v in rows of %d: the type must be float32 or float64, and the width must not be negative", allreduce.ErrType, t, width)
	}
	s, v := &Summer{Mode: Auto}, &Vector{Dense: x}
	v.Cut(0, x.Len(), 0, width)
	v.Take(x)
	s.Begin(c, 0)
	s.Look(v)
	if err := s.Sum(ctx, []*Vector{v}, 1); err != nil {
		return err
	}
	if !v.ByRows() {
		return c.AllReduce(ctx, x, allreduce.Sum)
	}
	v.Store(x)
	return nil
}

// Counts describes the vectors that travelled as rows in a step.
type Counts struct {
	Sent, Summed int // the rows that this peer has sent, and those of the sum
	Of, Elements int // all rows of the tables, and their elements
}

// A Summer decides for each vector of a step how it travels, and sums those that travel as rows. The zero Summer
// holds no vector.
type Summer struct {
	Mode Mode
	Kept func(Counts) // if not nil, Keep calls it

	now, last position // of the step in progress, and of the last that was kept
	vectors   []*Vector
	gathered  []byte // the rows of all peers
	merger32  merger[float32]
	merger64  merger[float64]
}

// A position identifies an attempt to sum a step.
type position struct {
	comm *allreduce.Comm
	step uint64
}

// countEvery is the number of steps after which vectors that are not held are estimated again.
const countEvery = 32

// Begin begins an attempt to sum a step. step is the number of steps that the group has made.
func (s *Summer) Begin(c *allreduce.Comm, step uint64) {
	if now := (position{c, step}); now != s.now {
		s.now, s.vectors = now, nil
	}
}

// follows reports whether all peers have kept the step before this one, and so know the same about the vectors.
// A peer that has missed a step sees a gap in the numbers, and the others have used another communicator.
func (s *Summer) follows() bool { return s.now.comm == s.last.comm && s.now.step-s.last.step <= 1 }

// considers reports whether a vector may ever travel as rows. On a Comm that only sums, they would reveal the vector of one peer.
func (s *Summer) considers(v *Vector) bool {
	if s.Mode != Auto && s.Mode != Always || s.now.comm.Size() == 1 || s.now.comm.Delegates() {
		return false
	}
	large := false
	for i := range v.Tables {
		if rows, _, _ := v.Tables[i].Rows.Shape(); rows > math.MaxInt32 {
			return false
		}
		large = large || v.Tables[i].large()
	}
	return large || s.Mode == Always
}

// Holds reports whether a vector must wait for Sum. The answer is the same on all peers from Begin to Keep.
func (s *Summer) Holds(v *Vector) bool { return (!v.dense || !s.follows()) && s.considers(v) }

// counts reports whether a vector is counted in this step.
func (s *Summer) counts(v *Vector) bool {
	return s.Holds(v) || s.now.step%countEvery == 0 && s.considers(v)
}

// Look counts this peer's rows of a vector, if that is due. After that only the tables of a vector that is
// held must stay as they are.
func (s *Summer) Look(v *Vector) {
	if v.byRows, v.next = false, v.dense; !s.counts(v) {
		return
	}
	held := s.Holds(v)
	for i := range v.Tables {
		t := &v.Tables[i]
		if t.count = 0; v.Idle {
			continue
		}
		if t.count = t.Rows.Estimate(t.From); !held {
			continue
		}
		if rows, _, _ := t.Rows.Shape(); t.Rows.Full() && t.count < rows-rows/16 { // a dense table needs no list
			t.Rows.Narrow(t.From)
		}
		t.count = t.Rows.Len()
	}
}

// Sum sums those of the held vectors for which rows are faster, and multiplies the results by by. The last
// vector is the one that is complete last. Sum changes no input, so it can be repeated.
func (s *Summer) Sum(ctx context.Context, vectors []*Vector, by float64) error {
	s.vectors = vectors
	var counted []*Vector
	for _, v := range vectors {
		if v.byRows = false; s.counts(v) {
			counted = append(counted, v)
		}
	}
	if len(counted) == 0 {
		return nil
	}
	c := s.now.comm
	counts, err := shareCounts(ctx, c, counted)
	if err != nil {
		return err
	}
	var tables []*Table
	var chosen [][]int32
	for _, v := range counted {
		own := counts[:len(v.Tables)]
		counts = counts[len(own):]
		v.next = s.Mode != Always && !faster(c, v, own, v == vectors[len(vectors)-1])
		if v.byRows = !v.next && s.Holds(v); v.byRows {
			for i := range v.Tables {
				tables = append(tables, &v.Tables[i])
			}
			chosen = append(chosen, own...)
		}
	}
	if len(tables) == 0 {
		return nil
	}
	terms, err := s.gather(ctx, tables, chosen)
	if err != nil {
		return err
	}
	for _, v := range counted {
		if v.byRows {
			if err := s.merge(v, terms[:len(v.Tables)], by); err != nil {
				return err
			}
			terms = terms[len(v.Tables):]
		}
	}
	return nil
}

// shareCounts returns the counts of all peers, by table and rank.
func shareCounts(ctx context.Context, c *allreduce.Comm, vectors []*Vector) ([][]int32, error) {
	var all []int32
	var limits []int
	for _, v := range vectors {
		for i := range v.Tables {
			rows, _, _ := v.Tables[i].Rows.Shape()
			all, limits = append(all, make([]int32, c.Size())...), append(limits, rows)
			all[len(all)-c.Size()+c.Rank()] = int32(v.Tables[i].count)
		}
	}
	if err := c.With(nil).AllReduce(ctx, allreduce.Of(all), allreduce.Sum); err != nil {
		return nil, err
	}
	for i, n := range all {
		if most := limits[i/c.Size()]; n < 0 || int(n) > most {
			return nil, fmt.Errorf("%w: rank %d reported %d rows, expected 0 to %d", ErrRows, i%c.Size(), n, most)
		}
	}
	return slices.Collect(slices.Chunk(all, c.Size())), nil
}

// Keep commits the step.
func (s *Summer) Keep() {
	var n Counts
	for _, v := range s.vectors {
		if v.dense = v.next; !v.byRows {
			continue
		}
		for i := range v.Tables {
			t := &v.Tables[i]
			if rows, width, _ := t.Rows.Shape(); t.large() || s.Mode == Always { // not the biases beside a table
				n = Counts{n.Sent + t.count, n.Summed + len(t.Sum.Rows), n.Of + rows, n.Elements + rows*width}
			}
		}
	}
	if s.last = s.now; s.Kept != nil && n.Of > 0 {
		s.Kept(n)
	}
}

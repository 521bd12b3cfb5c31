package sparse

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
)

// The sum by rows: gather gives every peer the rows of all, and a merger adds them. A peer's part of the
// all-gather has, for each table,
//
//	+------------------------------+--------------------+
//	| numbers, uint32, ascending … | elements of rows … |   each padded to 8 bytes, in the byte order of the host
//	+------------------------------+--------------------+

// ErrRows reports that a peer has sent counts or numbers of rows that its table cannot have.
var ErrRows = errors.New("sparse: invalid rows")

// A term is one peer's rows of one table.
type term struct {
	numbers []uint32
	values  []byte
	passed  int // rows that the merger has no more use for
}

func padded(bytes int) int { return (bytes + 7) &^ 7 }

// bytesOf returns the size of a term of so many rows, and that of its numbers alone.
func (t *Table) bytesOf(count int32) (all, numbers int) {
	_, width, size := t.Rows.Shape()
	numbers = padded(4 * int(count))
	return numbers + padded(int(count)*width*size), numbers
}

// gather returns the terms of all peers, by table and rank, as the counts are.
func (s *Summer) gather(ctx context.Context, tables []*Table, counts [][]int32) ([][]term, error) {
	c := s.now.comm
	parts, total := make([]int, c.Size()), 0
	for i, t := range tables {
		for rank, count := range counts[i] {
			bytes, _ := t.bytesOf(count)
			parts[rank] += bytes / 4
			total += bytes
		}
	}
	s.gathered = resize(s.gathered, total)
	terms, rest := make([][]term, len(tables)), s.gathered
	for rank := range parts {
		for i, t := range tables {
			count := counts[i][rank]
			bytes, head := t.bytesOf(count)
			terms[i] = append(terms[i], term{numbers: allreduce.Elements[uint32](allreduce.Over(rest[:4*int(count)], allreduce.Uint32)), values: rest[head:bytes]})
			rest = rest[bytes:]
		}
	}
	for i, t := range tables {
		mine := terms[i][c.Rank()]
		if len(mine.numbers) != t.count {
			return nil, fmt.Errorf("%w: another peer has changed the count of rank %d from %d to %d", ErrRows, c.Rank(), t.count, len(mine.numbers))
		}
		t.write(mine)
	}
	return terms, c.AllGather(ctx, allreduce.Over(s.gathered, allreduce.Uint32), parts)
}

// write fills this peer's term.
func (t *Table) write(to term) {
	switch {
	case t.count == 0:
	case t.Rows.Full():
		for i := range to.numbers {
			to.numbers[i] = uint32(i)
		}
		copy(to.values, t.From)
	default:
		for i, row := range t.Rows.List() {
			to.numbers[i] = uint32(row)
		}
		t.Rows.Pack(to.values[:0], t.From, t.Rows.List())
	}
}

// resize returns n elements of any content, in the memory of x if that is large enough. New memory has room to
// spare, since counts vary from step to step.
func resize[T any](x []T, n int) []T {
	if n > cap(x) {
		return make([]T, n, n+n/8+8)
	}
	return x[:n]
}

// merge sums the terms of the tables of a vector.
func (s *Summer) merge(v *Vector, terms [][]term, by float64) (err error) {
	spans := allreduce.Order(s.now.comm, v.Dense)
	for i := 0; i < len(terms) && err == nil; i++ {
		if v.Dense.Type() == allreduce.Float32 {
			err = s.merger32.sum(&simd.Float32, &v.Tables[i], terms[i], spans, by)
		} else {
			err = s.merger64.sum(&simd.Float64, &v.Tables[i], terms[i], spans, by)
		}
	}
	return err
}

// A merger adds the terms of one table, with the result of an all-reduce of the whole tables.
//
// The terms that are left out are +0, and adding +0 changes only a sum of -0. A sum is -0 only if all of its
// terms are, in any order. So a row begins as +0 if any peer has left it out, and else as -0, which is neutral.
type merger[T float32 | float64] struct {
	marks   []uint64 // a bit for each row of the table, set if any term has it
	before  []int32  // by word of marks: the bits that are set in the words before it
	senders []int32  // by place: how many terms have it
	partial []T      // like block: the sum of one group of ranks; -0 between its uses

	kernels *simd.Kernels[T]
	width   int
	block   []T // the rows of the sum that are being added
	first   int // the place of the first of them
}

// blockElements is about how many elements of the sum are computed at a time, in the fastest cache.
const blockElements = 4 << 10

// sum computes t.Sum.
func (m *merger[T]) sum(k *simd.Kernels[T], t *Table, terms []term, spans []allreduce.Span, by float64) error {
	_, width, size := t.Rows.Shape()
	m.kernels, m.width, m.first = k, width, 0
	if err := m.unite(t, terms); err != nil {
		return err
	}
	t.Sum.Values = resize(t.Sum.Values, len(t.Sum.Rows)*width*size)
	kept := 0
	for rows := range slices.Chunk(t.Sum.Rows, max(1, blockElements/width)) {
		m.block = elements[T](t.Sum.Values)[kept*width:][:len(rows)*width]
		clear(m.block)
		for i, n := range m.senders[m.first:][:len(rows)] {
			if int(n) == len(terms) {
				negativeZeros(m.block[i*width:][:width])
			}
		}
		for lo, end := rows[0]*width, (rows[len(rows)-1]+1)*width; lo < end; {
			for spans[0].Hi <= t.At+lo {
				spans = spans[1:]
			}
			hi := min(end, spans[0].Hi-t.At)
			m.addSpan(terms, spans[0].Groups, lo, hi)
			lo = hi
		}
		if m.first += len(rows); by != 1 {
			k.Scale(m.block, T(by))
		}
		kept = t.keep(kept, rows)
	}
	t.Sum.Rows, t.Sum.Values = t.Sum.Rows[:kept], t.Sum.Values[:kept*width*size]
	return nil
}

// keep adds those of some rows that are not zero to the first n of the sum, and returns the new number. Their
// values follow those of the n.
func (t *Table) keep(n int, rows []int) int {
	_, width, size := t.Rows.Shape()
	each, from := width*size, n
	for i, row := range rows {
		values := t.Sum.Values[(from+i)*each:][:each]
		if rowset.Empty(values) {
			continue
		}
		if n < from+i {
			copy(t.Sum.Values[n*each:], values)
		}
		t.Sum.Rows[n], n = row, n+1
	}
	return n
}

// unite checks the numbers of the terms, and lists the rows of the sum.
func (m *merger[T]) unite(t *Table, terms []term) error {
	rows, _, _ := t.Rows.Shape()
	m.marks, m.before = resize(m.marks, (rows+63)/64), resize(m.before, (rows+63)/64)
	clear(m.marks)
	for rank, term := range terms {
		least := uint32(0)
		for _, row := range term.numbers {
			if row < least || row >= uint32(rows) {
				return fmt.Errorf("%w: rank %d has sent row %d of a table with %d rows; rows must ascend, so it must be at least %d and within the table", ErrRows, rank, row, rows, least)
			}
			m.marks[row>>6] |= 1 << (row & 63)
			least = row + 1
		}
	}
	all := t.Sum.Rows[:0]
	for i, word := range m.marks {
		for m.before[i] = int32(len(all)); word != 0; word &= word - 1 {
			all = append(all, i<<6+bits.TrailingZeros64(word))
		}
	}
	t.Sum.Rows, m.senders = all, resize(m.senders, len(all))
	clear(m.senders)
	for _, term := range terms {
		for _, row := range term.numbers {
			m.senders[m.place(row)]++
		}
	}
	return nil
}

// place returns the index of a row among those of all terms.
func (m *merger[T]) place(row uint32) int {
	return int(m.before[row>>6]) + bits.OnesCount64(m.marks[row>>6]&(1<<(row&63)-1))
}

// addSpan adds elements lo to hi of the table to the block, in the order of the groups of ranks.
func (m *merger[T]) addSpan(terms []term, groups [][]int, lo, hi int) {
	for g, ranks := range groups {
		if g == 0 || len(ranks) == 1 {
			m.add(m.block, terms, ranks, lo, hi)
			continue
		}
		if len(m.partial) < len(m.block) {
			m.partial = make([]T, max(blockElements, len(m.block)))
			negativeZeros(m.partial)
		}
		m.add(m.partial, terms, ranks, lo, hi)
		for _, rank := range ranks {
			m.each(&terms[rank], lo, hi, func(to, _, n int) {
				m.kernels.Add(m.block[to:to+n], m.partial[to:to+n])
				negativeZeros(m.partial[to : to+n])
			})
		}
	}
}

// add adds the terms of some ranks to a block, one after the other.
func (m *merger[T]) add(block []T, terms []term, ranks []int, lo, hi int) {
	add := m.kernels.Add
	for _, rank := range ranks {
		values := elements[T](terms[rank].values)
		m.each(&terms[rank], lo, hi, func(to, from, n int) { add(block[to:to+n], values[from:from+n]) })
	}
}

// each calls f for the parts of a term's rows that lie in elements lo to hi of the table, with their offsets in
// the block and in the term. lo must not decrease from call to call.
func (m *merger[T]) each(t *term, lo, hi int, f func(to, from, n int)) {
	for first := uint32(lo / m.width); t.passed < len(t.numbers) && t.numbers[t.passed] < first; {
		t.passed++
	}
	for i := t.passed; i < len(t.numbers); i++ {
		start := int(t.numbers[i]) * m.width
		if start >= hi {
			return
		}
		a, b := max(lo-start, 0), min(hi-start, m.width)
		f((m.place(t.numbers[i])-m.first)*m.width+a, i*m.width+a, b-a)
	}
}

func negativeZeros[T float32 | float64](x []T) {
	zero := T(math.Copysign(0, -1))
	for i := range x {
		x[i] = zero
	}
}

func elements[T float32 | float64](b []byte) []T {
	return allreduce.Elements[T](allreduce.Over(b, allreduce.Of([]T(nil)).Type()))
}

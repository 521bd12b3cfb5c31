package compiler

import (
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// The gradient of gorgonia.ByIndices is as large as the table, and zero outside the rows that were looked up. So
// is the sum of such gradients, if a table is used several times. These ops keep track of their rows, and spend no
// time on the others.

// sparseResult is the state of a fastOp whose result is zero outside of some rows.
type sparseResult struct {
	rows  rowset.Set // of the result of this pass
	dirty rowset.Set // of fastOp.kept
}

// trackRows replaces the ops that can keep track of their rows.
func (t *tape) trackRows() {
	for i := range t.program {
		in := &t.program[i]
		if in.fast == nil || in.fast.dtype != tensor.Float32 && in.fast.dtype != tensor.Float64 {
			continue
		}
		f := sparseCompute(t, in, loops64)
		if in.fast.dtype == tensor.Float32 {
			f = sparseCompute(t, in, loops32)
		}
		if shape := in.fast.shape; f != nil {
			rows := rowset.New(shape[0], shape.TotalSize()/shape[0], int(in.fast.dtype.Size()))
			in.fast.compute, in.fast.sparse = f, &sparseResult{rows: rows, dirty: rows}
			in.fast.partition = nil
			if in.request.Rows != nil {
				in.request.Rows(&in.fast.sparse.rows)
			}
		}
	}
}

// sparseCompute returns the compute function of an instruction that can keep track of its rows, or nil.
func sparseCompute[T float](t *tape, in *instruction, l loops[T]) compute {
	switch unexported.Kind(in.op) {
	case "byIndicesOpDiffOp":
		return in.fast.compute // scatterRows
	case "elemBinOp":
		if !isTensorOp(in.op, plus) {
			return nil
		}
		var terms []*sparseResult
		for _, n := range unexported.Operands(in.node) {
			from := t.producers[n]
			if from == nil || from.fast == nil || from.fast.sparse == nil || !n.Shape().Eq(in.fast.shape) {
				return nil
			}
			terms = append(terms, from.fast.sparse)
		}
		return l.addRows(terms[0], terms[1])
	}
	return nil
}

// zeroOutput returns the tensor for the result, filled with zeros. rows are those that the op will write to.
func (s *fastOp) zeroOutput(rows []int) *tensor.Dense {
	r := s.sparse
	if r == nil {
		to := s.output()
		clear(to.Raw)
		return to
	}
	if r.rows.Clear(); 2*len(rows) > s.shape[0] { // to sort them would take longer than it saves
		r.rows.Fill()
	}
	r.rows.Insert(rows...)
	return r.output(s)
}

// output is zeroOutput once r.rows are known. A home is zero already: see Request.Rows.
func (r *sparseResult) output(s *fastOp) *tensor.Dense {
	to := s.output()
	if to == s.kept {
		r.dirty.Zero(to.Raw)
		r.dirty.Clear()
		r.dirty.Include(&r.rows)
	}
	return to
}

// scatterRows is the gradient of gatherRows: it adds each row of the gradient to the row that it
// came from.
func (l loops[T]) scatterRows(axis int) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		table, dy := engine.Elements[T](in[0]), engine.Elements[T](in[1])
		numbers, width, ok := rowIndices(in[2], table, in[0].Shape(), axis)
		if !ok || len(dy) != len(numbers)*width {
			return nil
		}
		to := s.zeroOutput(numbers)
		dx := engine.Data[T](to)
		for i, n := range rowset.Ahead(to.Raw, numbers, width*int(s.dtype.Size())) {
			row := dx[n*width:][:width]
			l.Add(row, row, dy[i*width:][:width])
		}
		return to
	}
}

// addRows adds the results of two ops that keep track of their rows.
func (l loops[T]) addRows(a, b *sparseResult) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		x, y, r := engine.Elements[T](in[0]), engine.Elements[T](in[1]), s.sparse
		if x == nil || len(x) != len(y) {
			return nil
		}
		r.rows.Clear()
		r.rows.Include(&a.rows)
		r.rows.Include(&b.rows)
		if r.rows.Full() { // every element is overwritten
			r.dirty.Clear()
			to := r.output(s)
			r.dirty.Fill()
			l.Add(engine.Data[T](to), x, y)
			return to
		}
		to := r.output(s)
		a.rows.Copy(to.Raw, in[0].(*tensor.Dense).Raw)
		b.rows.Add(to.Raw, in[1].(*tensor.Dense).Raw)
		return to
	}
}

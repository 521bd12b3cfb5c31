package compiler

import (
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// The dispatch from Gorgonia's ops to their fast versions, and the versions that only move data (reshape,
// repeat, transpose, embedding); doc.go lists the other files. Compile asks once for each op,
// and the answer runs in a fastOp in every pass.

// loops adds the fast versions of ops to the inner loops for one element type. Its methods return partitions and compute functions.
type loops[T float] struct {
	*kernels.Loops[T]
	usedGemm kernels.Gemm[T] // of the BLAS that was passed to gorgonia.Use
}

type float interface{ float32 | float64 }

var (
	loops32 = loops[float32]{&kernels.Loops32, usedSgemm}
	loops64 = loops[float64]{&kernels.Loops64, usedDgemm}
)

// A chooser finds the fast versions of ops. It reads their unexported fields.
type chooser interface {
	// partitionOf returns nil unless the op can be cut into parts.
	partitionOf(in *instruction) *partition
	broadcast(in *instruction, b broadcast) *partition

	// computeOf is for the other ops. It returns nil if the op is left as it is.
	computeOf(op gorgonia.Op, n *gorgonia.Node) compute
}

// chooserFor returns nil unless the type is a float.
func chooserFor(dt tensor.Dtype) chooser {
	switch dt {
	case tensor.Float32:
		return loops32
	case tensor.Float64:
		return loops64
	}
	return nil
}

func (l loops[T]) partitionOf(in *instruction) *partition {
	n, fields := in.node, unexported.Fields(in.op)
	isEmpty := func(n *gorgonia.Node) bool { return lengthOf(n) == 0 }
	if n.Shape().Dims() == 0 || isEmpty(n) || slices.ContainsFunc(unexported.Operands(n), isEmpty) {
		return nil
	}

	switch unexported.Kind(in.op) {
	case "elemBinOp":
		if _, isOfTensors := tensorOperator(in.op); isOfTensors {
			return l.binaryOp(in)
		}
	case "elemUnaryOp":
		return l.function(in.op.String(), lengthOf(n))
	case "sumOp":
		if a, ok := reducedLayout(n, fields.FieldByName("along")); ok {
			return l.sum(a)
		}
	case "maxOp":
		if a, ok := reducedLayout(n, fields.FieldByName("along")); ok {
			return reduction(a, l.RowMaxima, l.Larger)
		}
	case "repeatOp":
		return l.repeat(n, int(fields.FieldByName("along").Int()))
	case "transposeOp":
		return l.transpose(n, fields.FieldByName("pattern"))
	case "linAlgBinOp":
		return l.batchedProduct(n, productKindOf(in.op))
	case "softmaxOp":
		return l.softMax(fields, n.Shape())
	case "softmaxDiffOp":
		return l.softMaxGradient(fields.Field(0).Elem(), n.Shape())
	case "dropoutOp":
		return l.dropout(fields, lengthOf(n))
	case "dropoutDiffOp":
		return l.dropoutGradient(fields.Field(0).Elem(), lengthOf(n))
	}
	return nil
}

func (l loops[T]) computeOf(op gorgonia.Op, n *gorgonia.Node) compute {
	fields := unexported.Fields(op)
	name := unexported.Kind(op)
	switch name {
	case "sumOp":
		if _, ok := reducedLayout(n, fields.FieldByName("along")); ok && n.Shape().Dims() == 0 {
			return l.sumOfAll
		}
	case "sizeOp":
		return l.size(sizeAxis(op))
	case "randomOp":
		return l.randomNode(fields)
	case "linAlgBinOp":
		return l.product(productKindOf(op))
	case "sliceOp":
		return l.slice(newSlicer(n))
	}
	if n.Shape().Dims() == 0 {
		return nil
	}
	switch name {
	case "convOp", "poolOp", "rectifyOp":
		return preallocated
	case "reshapeOp":
		return l.reshape()
	case "elemBinOp":
		if _, isOfTensors := tensorOperator(op); isOfTensors {
			return otherBinaryOp
		}
	case "elemUnaryOp":
		return unary
	case "byIndicesOp":
		return l.gatherRows(int(fields.FieldByName("axis").Int()))
	case "byIndicesOpDiffOp":
		return l.scatterRows(int(fields.Field(0).Elem().FieldByName("axis").Int()))
	case "BatchNormOp":
		return newBatchNorm(l, fields, n.Shape()).forward
	case "batchnormDiffOp":
		return newBatchNorm(l, fields.Field(0).Elem(), n.Shape()).gradient
	case "sliceIncrOp":
		return l.sliceGradient(newSlicer(n))
	case "concatOp":
		return l.concat(n, int(fields.FieldByName("axis").Int()))
	case "upsampleOp":
		return l.upsample(int(fields.FieldByName("stride").Int()) + 1)
	case "upsampleDiffOp":
		return l.upsampleGradient(int(fields.FieldByName("stride").Int()) + 1)
	case "sparsemaxOp":
		if fields.FieldByName("axis").Int() == -1 {
			return l.sparseMax
		}
	case "sparsemaxDiffOp":
		return l.sparseMaxGradient
	}
	return nil
}

// preallocated runs the op itself, but into the reused output of the fastOp.
func preallocated(s *fastOp, in []gorgonia.Value) gorgonia.Value {
	return orNil(s.Op.(gorgonia.UsePreallocDoer).UsePreallocDo(s.output(), in...))
}

// unary copies the operand to the output, and has Gorgonia's elementwise op work on it in place.
func unary(s *fastOp, in []gorgonia.Value) gorgonia.Value {
	to := s.copyOf(in[0])
	if to == nil {
		return nil
	}
	return orNil(s.Op.(gorgonia.UnsafeDoer).UnsafeDo(to))
}

// copyOf copies v to the output tensor and returns that, or nil if v does not fit.
func (s *fastOp) copyOf(v gorgonia.Value) *tensor.Dense {
	x, ok := v.(*tensor.Dense)
	if !ok || !s.fits(x) {
		return nil
	}
	to := s.output()
	if to != x && tensor.Copy(to, x) != nil {
		return nil
	}
	return to
}

// orNil returns nil after an error: the op itself will then run, and report it.
func orNil(v gorgonia.Value, err error) gorgonia.Value {
	if err != nil {
		return nil
	}
	return v
}

// reshape shares the memory of its operand, and caches that result. Like Gorgonia's op, it copies a view or a scalar.
func (loops[T]) reshape() compute {
	var of *tensor.Dense
	var at uintptr
	var shared gorgonia.Value

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		if v, ok := engine.ScalarOf[T](in[0]); ok && s.matches(1) {
			to := s.output()
			engine.Data[T](to)[0] = v
			return to
		}
		x := engine.Elements[T](in[0])
		if !s.matches(len(x)) {
			return nil
		}

		d := in[0].(*tensor.Dense)
		if d.IsView() {
			to := s.output()
			copy(engine.Data[T](to), x)
			return to
		}
		if of != d || at != d.Uintptr() || !shared.Shape().Eq(s.shape) {
			made, err := s.Op.Do(d)
			if err != nil {
				return nil
			}
			of, at, shared = d, d.Uintptr(), made
		}
		return shared
	}
}

func sizeAxis(op gorgonia.Op) int { return int(unexported.Fields(op).FieldByName("axis").Int()) }

// size yields the length of an axis.
func (loops[T]) size(axis int) compute {
	return func(_ *fastOp, in []gorgonia.Value) gorgonia.Value {
		d, ok := in[0].(*tensor.Dense)
		if !ok || axis >= d.Dims() {
			return nil
		}
		return scalar(T(d.Shape()[axis]))
	}
}

// repeat repeats each slice of a tensor along an axis; the shape of the result gives the count.
func (loops[T]) repeat(n *gorgonia.Node, axis int) *partition {
	from := unexported.Operands(n)[0]
	length, inner := lengthOf(from), 1
	if length > 1 {
		if from.Shape().Dims() != n.Dims() {
			return nil
		}
		inner = from.Shape()[axis+1:].TotalSize()
	}

	run := func(b *block[T]) {
		src := b.in[0]
		copies := len(b.dst) / len(src) * inner
		for dst := b.dst; len(dst) > 0; dst, src = dst[copies:], src[inner:] {
			if inner == 1 {
				kernels.Fill(dst[:copies], src[0])
			} else {
				kernels.Extend(dst[:copies], copy(dst, src[:inner]))
			}
		}
	}

	cost := lengthOf(n) * kernels.ElementCost
	if length == inner { // there is only one slice, so each of its copies is a part
		return partitioned(lengthOf(n)/length, cost, run, whole(length))
	}
	return partitioned(length/inner, cost, run, cut(length))
}

// transpose permutes the axes of a tensor. Its parts are the indices of the first axes that stay in place.
func (l loops[T]) transpose(n *gorgonia.Node, order reflect.Value) *partition {
	from, to := unexported.Operands(n)[0].Shape(), n.Shape()
	if order.Len() != len(from) || len(to) != len(from) {
		return nil
	}

	strides := make([]int, len(from))
	for i := range strides {
		strides[i] = from[order.Index(i).Int()+1:].TotalSize()
	}
	fixed := 0
	for fixed < len(from) && int(order.Index(fixed).Int()) == fixed {
		fixed++
	}

	each := to[fixed:].TotalSize()
	shape, strides := kernels.MergeDims(to[fixed:], strides[fixed:], nil, nil)
	run := func(b *block[T]) {
		for at := 0; at < len(b.dst); at += each {
			kernels.Walk(b.dst[at:][:each], b.in[0][at:], shape, strides, l.Interleave)
		}
	}
	return partitioned(lengthOf(n)/each, lengthOf(n)*kernels.ElementCost, run, cut(lengthOf(n)))
}

// gatherRows copies the rows with the given indices, as an embedding does.
func (loops[T]) gatherRows(axis int) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		table := engine.Elements[T](in[0])
		numbers, width, ok := rowIndices(in[1], table, in[0].Shape(), axis)
		if !ok {
			return nil
		}
		to := s.output()
		dst := engine.Data[T](to)
		for i, n := range rowset.Ahead(in[0].(*tensor.Dense).Raw, numbers, width*int(s.dtype.Size())) {
			copy(dst[i*width:][:width], table[n*width:])
		}
		return to
	}
}

// rowIndices returns the indices of rows, if all are in the table, and the width of a row.
func rowIndices[T float](v gorgonia.Value, table []T, shape tensor.Shape, axis int) (numbers []int, width int, ok bool) {
	numbers, ok = v.Data().([]int)
	if !ok || axis != 0 || len(table) < 2 {
		return nil, 0, false
	}
	for _, n := range numbers {
		if n < 0 || n >= shape[0] {
			return nil, 0, false
		}
	}
	return numbers, len(table) / shape[0], true
}

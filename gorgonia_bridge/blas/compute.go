package blas

import (
	"reflect"
	"slices"
	"unsafe"

	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"gonum.org/v1/gonum/blas"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The dispatch from Gorgonia's ops to their fast versions, and the versions that only move data (reshape,
// repeat, transpose, embedding); doc.go lists the other files. Refit asks once for each op of a tape
// machine, and runs the answer in a fastOp in every pass.

// loops are the inner loops for one element type, those of the best kernel. Its methods return partitions and compute functions.
type loops[T float] struct {
	*kernel[T]
	scratch  *scratch[T]
	dotRows  *freeList[dotRow[T]]
	ones     []T     // see total
	usedGemm gemm[T] // of the BLAS that was passed to gorgonia.Use
}

type float interface{ float32 | float64 }

type gemm[T float] func(tA, tB blas.Transpose, m, n, k int, alpha T, a []T, lda int, b []T, ldb int, beta T, c []T, ldc int)

var (
	loops32 = newLoops(usedSgemm)
	loops64 = newLoops(usedDgemm)
)

func newLoops[T float](used gemm[T]) loops[T] {
	all := kernels[T]()
	return loops[T]{kernel: all[len(all)-1], scratch: new(scratch[T]), dotRows: new(freeList[dotRow[T]]), ones: slices.Repeat([]T{1}, 1024), usedGemm: used}
}

// ofType returns the argument that has the type V. Generic code finds the variable for its element type with it.
func ofType[V any](for32, for64 any) V {
	if v, ok := for32.(V); ok {
		return v
	}
	return for64.(V)
}

func sizeOf[T float]() int { return int(unsafe.Sizeof(T(0))) }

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
	n, fields := in.node, fieldsOf(in.op)
	isEmpty := func(n *gorgonia.Node) bool { return lengthOf(n) == 0 }
	if n.Shape().Dims() == 0 || isEmpty(n) || slices.ContainsFunc(operandsOf(n), isEmpty) {
		return nil
	}

	switch typeName(in.op) {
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
			return reduction(a, l.rowMaxima, l.larger)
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
	fields := fieldsOf(op)
	name := typeName(op)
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

// flat reports whether a tensor is plain, and its elements lie in row-major order, without gaps. It runs for each operand
// of each op, so it avoids the methods of a tensor that divide by the size of an element.
func flat(d *tensor.Dense, elementBytes int) bool {
	shape := d.Shape()
	isPlain := d.IsNativelyAccessible() && len(d.Mask()) == 0 && d.DataOrder().IsRowMajor()
	return isPlain && !shape.IsScalar() && len(d.Raw) == shape.TotalSize()*elementBytes && inOrder(shape, d.Strides())
}

// elements returns the data of a flat tensor, or nil for any other value.
func elements[T float](v gorgonia.Value) []T {
	d, ok := v.(*tensor.Dense)
	if !ok || !flat(d, sizeOf[T]()) {
		return nil
	}
	return data[T](d)
}

// data returns the memory of a tensor, or nil if it is of another type.
func data[T float](d *tensor.Dense) []T {
	want := &tensor.Float64
	if sizeOf[T]() == 4 {
		want = &tensor.Float32
	}
	if d.Dtype() != *want {
		return nil
	}
	return unsafe.Slice((*T)(unsafe.Pointer(unsafe.SliceData(d.Raw))), len(d.Raw)/sizeOf[T]())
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
		if v, ok := scalarOf[T](in[0]); ok && s.matches(1) {
			to := s.output()
			data[T](to)[0] = v
			return to
		}
		x := elements[T](in[0])
		if !s.matches(len(x)) {
			return nil
		}

		d := in[0].(*tensor.Dense)
		if d.IsView() {
			to := s.output()
			copy(data[T](to), x)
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

func sizeAxis(op gorgonia.Op) int { return int(fieldsOf(op).FieldByName("axis").Int()) }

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
	from := operandsOf(n)[0]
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
				fill(dst[:copies], src[0])
			} else {
				extend(dst[:copies], copy(dst, src[:inner]))
			}
		}
	}

	cost := lengthOf(n) * elementCost
	if length == inner { // there is only one slice, so each of its copies is a part
		return partitioned(lengthOf(n)/length, cost, run, whole(length))
	}
	return partitioned(length/inner, cost, run, cut(length))
}

// transpose permutes the axes of a tensor. Its parts are the indices of the first axes that stay in place.
func (l loops[T]) transpose(n *gorgonia.Node, order reflect.Value) *partition {
	from, to := operandsOf(n)[0].Shape(), n.Shape()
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
	shape, strides := mergeDims(to[fixed:], strides[fixed:], nil, nil)
	run := func(b *block[T]) {
		for at := 0; at < len(b.dst); at += each {
			walk(b.dst[at:][:each], b.in[0][at:], shape, strides, l.interleave)
		}
	}
	return partitioned(lengthOf(n)/each, lengthOf(n)*elementCost, run, cut(lengthOf(n)))
}

// gatherRows copies the rows with the given indices, as an embedding does.
func (loops[T]) gatherRows(axis int) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		table := elements[T](in[0])
		numbers, width, ok := rowIndices(in[1], table, in[0].Shape(), axis)
		if !ok {
			return nil
		}
		to := s.output()
		dst := data[T](to)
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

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
// repeat, transpose, embedding); doc.go lists the other files. Refit calls computeFor once for each
// op of a tape machine, and runs the returned compute function in a fastOp in every pass.

// loops are the inner loops for one element type, those of the best kernel. Its methods return compute functions.
type loops[T float] struct {
	*kernel[T]
	scratch  *scratch[T]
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
	return loops[T]{kernel: all[len(all)-1], scratch: new(scratch[T]), ones: slices.Repeat([]T{1}, 1024), usedGemm: used}
}

// ofType returns the argument that has the type V. Generic code finds the variable for its element type with it.
func ofType[V any](for32, for64 any) V {
	if v, ok := for32.(V); ok {
		return v
	}
	return for64.(V)
}

func sizeOf[T float]() int { return int(unsafe.Sizeof(T(0))) }

// computeFor returns the compute function for one of Gorgonia's ops, or nil if the op is left as it
// is. It reads the op's unexported fields.
func computeFor(op gorgonia.Op, n *gorgonia.Node) compute {
	switch n.Dtype() {
	case tensor.Float32:
		return computeOf(op, n, loops32)
	case tensor.Float64:
		return computeOf(op, n, loops64)
	}
	return nil
}

func computeOf[T float](op gorgonia.Op, n *gorgonia.Node, l loops[T]) compute {
	fields := fieldsOf(op)
	name := typeName(op)
	switch name {
	case "sumOp":
		return l.sum(fields.FieldByName("along"))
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
	case "repeatOp":
		if from := operandsOf(n)[0].Shape(); from.Dims() != n.Dims() && from.TotalSize() > 1 {
			return nil
		}
		return l.repeat(int(fields.FieldByName("along").Int()))
	case "elemBinOp":
		if kind := fields.Field(0).Elem(); kind.Type().Name() == "tBinOp" {
			return l.binaryOp(kind.Field(0).Uint(), fields.FieldByName("retSame").Bool())
		}
	case "elemUnaryOp":
		return l.function(op.String())
	case "transposeOp":
		return l.transpose(fields.FieldByName("pattern"))
	case "byIndicesOp":
		return l.gatherRows(int(fields.FieldByName("axis").Int()))
	case "byIndicesOpDiffOp":
		return l.scatterRows(int(fields.Field(0).Elem().FieldByName("axis").Int()))
	case "dropoutOp":
		return l.dropout(fields)
	case "dropoutDiffOp":
		return l.dropoutGradient(fields.Field(0).Elem().FieldByName("probability").Float())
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
	case "softmaxOp":
		return l.softMax(int(fields.FieldByName("axis").Int()), fields.FieldByName("isLog").Bool())
	case "softmaxDiffOp":
		of := fields.Field(0).Elem()
		return l.softMaxGradient(int(of.FieldByName("axis").Int()), of.FieldByName("isLog").Bool())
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

// repeat repeats each slice of a tensor along an axis; the shape of the result gives the count.
func (l loops[T]) repeat(axis int) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		to := s.output()
		dst := data[T](to)
		src, shape := []T(nil), in[0].Shape()
		switch v := in[0].(type) {
		case *tensor.Dense:
			src = contiguous[T](v)
		default:
			src = []T{v.Data().(T)}
		}
		if len(src) == 1 {
			fill(dst, src[0])
			return to
		}
		inner := shape[axis+1:].TotalSize()
		times := len(dst) / len(src)
		for ; len(src) > 0; src = src[inner:] {
			if inner == 1 {
				fill(dst[:times], src[0])
				dst = dst[times:]
				continue
			}
			for range times {
				copy(dst, src[:inner])
				dst = dst[inner:]
			}
		}
		return to
	}
}

// transpose permutes the axes of a tensor.
func (l loops[T]) transpose(order reflect.Value) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		x := elements[T](in[0])
		from := in[0].(*tensor.Dense).Strides()
		if x == nil || len(from) != len(s.shape) || len(from) > 8 {
			return nil
		}
		var strides [8]int
		for i := range from {
			strides[i] = from[order.Index(i).Int()]
		}
		to := s.output()
		permute(data[T](to), x, s.shape, strides[:len(from)], l.interleave)
		return to
	}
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

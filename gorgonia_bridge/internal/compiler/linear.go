package compiler

import (
	"slices"

	"gonum.org/v1/gonum/blas"
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Gorgonia's products of matrices and vectors. Each is computed as a product of matrices, by the BLAS that was passed to
// gorgonia.Use.

// The kinds of product, as Gorgonia numbers them.
const (
	matrixMatrix uint64 = iota
	matrixVector
	innerProduct
	outerProduct
	batchedProduct
)

// A productKind has the fields of one of Gorgonia's products.
type productKind struct {
	operator       uint64
	transA, transB bool
}

func productKindOf(op gorgonia.Op) productKind {
	fields := unexported.Fields(op)
	return productKind{fields.Field(0).Uint(), fields.FieldByName("transA").Bool(), fields.FieldByName("transB").Bool()}
}

// factors are the m×k and k×n operands of a matrix product. They have no gaps, and may be stored transposed.
type factors[T float] struct {
	a, b           []T
	transA, transB bool
	m, n, k        int
}

// factorsOf describes the operands of a product. It reports whether they are flat and fit each other.
func factorsOf[T float](kind productKind, in []gorgonia.Value) (f factors[T], ok bool) {
	a, b := engine.Elements[T](in[0]), engine.Elements[T](in[1])
	if a == nil || b == nil {
		return f, false
	}

	left, right := in[0].Shape(), in[1].Shape()
	switch {
	case kind.operator == matrixMatrix && len(left) == 2 && len(right) == 2:
		f = factors[T]{a: a, b: b, transA: kind.transA, transB: kind.transB}
		f.m, f.k = kernels.Stored(transposeIf(f.transA), left[0], left[1])
		_, f.n = kernels.Stored(transposeIf(f.transB), right[0], right[1])
	case kind.operator == matrixVector && len(left) == 2 && right.IsVector():
		f = factors[T]{a: b, b: a, transB: !kind.transA, m: 1} // a row has the layout of the column that is wanted
		f.k, f.n = kernels.Stored(transposeIf(f.transB), left[0], left[1])
	case kind.operator == outerProduct && left.IsVector() && right.IsVector():
		f = factors[T]{a: a, b: b, transA: true, m: len(a), n: len(b), k: 1}
	default:
		return f, false
	}
	return f, len(f.a) == f.m*f.k && len(f.b) == f.k*f.n
}

func transposeIf(condition bool) blas.Transpose {
	if condition {
		return blas.Trans
	}
	return blas.NoTrans
}

// multiply sets dst to the product plus beta times dst.
func (l loops[T]) multiply(dst []T, f factors[T], beta T) {
	tA, tB := transposeIf(f.transA), transposeIf(f.transB)
	_, lda := kernels.Stored(tA, f.m, f.k)
	_, ldb := kernels.Stored(tB, f.k, f.n)
	l.usedGemm(tA, tB, f.m, f.n, f.k, 1, f.a, lda, f.b, ldb, beta, dst, f.n)
}

// product returns the compute function for a kind of product, or nil for one of batches.
func (l loops[T]) product(kind productKind) compute {
	switch {
	case kind.operator > outerProduct:
		return nil
	case kind.operator == innerProduct:
		return l.innerProduct
	}

	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		f, ok := factorsOf[T](kind, in)
		if !ok || !s.matches(f.m*f.n) {
			return nil
		}

		to := s.output()
		l.multiply(engine.Data[T](to), f, 0)
		return to
	}
}

// batchedProduct multiplies the matrices in the last two axes of its operands. It returns nil for any other product.
func (l loops[T]) batchedProduct(n *gorgonia.Node, kind productKind) *partition {
	left, right := unexported.Operands(n)[0].Shape(), unexported.Operands(n)[1].Shape()
	axis := len(left) - 2
	if kind.operator != batchedProduct || axis < 0 || len(right) != len(left) || !slices.Equal(left[:axis], right[:axis]) {
		return nil
	}

	each := factors[T]{transA: kind.transA, transB: kind.transB}
	each.m, each.k = kernels.Stored(transposeIf(each.transA), left[axis], left[axis+1])
	depth, columns := kernels.Stored(transposeIf(each.transB), right[axis], right[axis+1])
	each.n = columns

	count := left[:axis].TotalSize()
	inA, inB, inC := each.m*each.k, each.k*each.n, each.m*each.n
	if depth != each.k || count*inC != lengthOf(n) {
		return nil
	}

	run := func(b *block[T]) {
		f := each
		for i := range len(b.dst) / inC {
			f.a, f.b = b.in[0][i*inA:][:inA], b.in[1][i*inB:][:inB]
			l.multiply(b.dst[i*inC:][:inC], f, 0)
		}
	}
	return partitioned(count, count*inC*each.k, run, cut(count*inA), cut(count*inB))
}

func (l loops[T]) innerProduct(_ *fastOp, in []gorgonia.Value) gorgonia.Value {
	x, y := engine.Elements[T](in[0]), engine.Elements[T](in[1])
	if x == nil || len(x) != len(y) {
		return nil
	}
	return scalar(l.Dot(x, y))
}

// usedSgemm and usedDgemm multiply with the BLAS that was passed to gorgonia.Use.
func usedSgemm(tA, tB blas.Transpose, m, n, k int, alpha float32, a []float32, lda int, b []float32, ldb int, beta float32, c []float32, ldc int) {
	gorgonia.WhichBLAS().Sgemm(tA, tB, m, n, k, alpha, a, lda, b, ldb, beta, c, ldc)
}

func usedDgemm(tA, tB blas.Transpose, m, n, k int, alpha float64, a []float64, lda int, b []float64, ldb int, beta float64, c []float64, ldc int) {
	gorgonia.WhichBLAS().Dgemm(tA, tB, m, n, k, alpha, a, lda, b, ldb, beta, c, ldc)
}

package kernels

import (
	"math"
	"slices"
	"sync"
	"unsafe"

	"gonum.org/v1/gonum/blas"
)

// Loops are the inner loops for one element type, those of the best kernel, and the loops that are built from them.
type Loops[T float] struct {
	*kernel[T]
	Scratch *scratch[T]
	dotRows *FreeList[dotRow[T]]
	Ones    []T // see Total
}

type float interface{ float32 | float64 }

// A Gemm has the arguments of Sgemm or Dgemm.
type Gemm[T float] func(tA, tB blas.Transpose, m, n, k int, alpha T, a []T, lda int, b []T, ldb int, beta T, c []T, ldc int)

// Loops32 and Loops64 are those for this processor.
var (
	Loops32 = newLoops[float32]()
	Loops64 = newLoops[float64]()
)

func newLoops[T float]() Loops[T] {
	all := kernels[T]()
	return Loops[T]{kernel: all[len(all)-1], Scratch: new(scratch[T]), dotRows: new(FreeList[dotRow[T]]), Ones: slices.Repeat([]T{1}, 1024)}
}

// ofType returns the argument that has the type V. Generic code finds the variable for its element type with it.
func ofType[V any](for32, for64 any) V {
	if v, ok := for32.(V); ok {
		return v
	}
	return for64.(V)
}

// SizeOf returns the bytes of an element.
func SizeOf[T float]() int { return int(unsafe.Sizeof(T(0))) }

// A scratch is a pool of temporary slices.
type scratch[T float] struct{ pool sync.Pool } // of *[]T

// Get returns at least n elements. The caller returns them with Put.
func (s *scratch[T]) Get(n int) *[]T {
	r, _ := s.pool.Get().(*[]T)
	if r == nil {
		r = new([]T)
	}
	if len(*r) < n {
		*r = make([]T, n)
	}
	return r
}

// Put returns what Get has given.
func (s *scratch[T]) Put(room *[]T) { s.pool.Put(room) }

// Chunk is the length of a temporary operand, which stays in the L1 cache.
const Chunk = 256

// WithScalar applies f to x and a scalar, which it repeats in a block.
func (l Loops[T]) WithScalar(f func(dst, x, y []T), dst, x []T, y T) {
	room := l.Scratch.Get(Chunk)
	defer l.Scratch.Put(room)

	block := (*room)[:min(len(x), Chunk)]
	Fill(block, y)
	WithBlock(f, dst, x, block)
}

// IsNaN is math.IsNaN for both types.
func IsNaN[T float](x T) bool { return math.IsNaN(float64(x)) }

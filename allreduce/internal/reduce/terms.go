package reduce

import (
	"sync"
	"unsafe"

	"github.com/ringrun/ringrun/allreduce/internal/simd"
	"github.com/ringrun/ringrun/ring"
)

// Terms reduces the vectors of all peers in one pass. It uses the order of the ring algorithm, so the
// result is bitwise equal to that of Reduction.Merge. The collectives in shared memory use it, and so do
// the algorithms that send whole vectors. The caller sets Vectors and calls a Combine method, or sets
// Order and calls Reduce.
type Terms struct {
	Vectors [][]byte // by rank
	Order   [][]byte // the same range of each, in the order in which they are combined
	scratch [2][]byte
	aside   []byte

	f32 operands[float32]
	f64 operands[float64]
	i32 operands[int32]
	i64 operands[int64]
}

type operands[T simd.Number] struct{ dsts, srcs [][]T }

// NewTerms returns Terms for so many peers.
func NewTerms(size int) Terms {
	return Terms{Vectors: make([][]byte, size), Order: make([][]byte, size)}
}

// Combine reduces bytes lo to hi, which belong to chunk i, in the rank order i+1, i+2, …, i.
// It stores the result in x[lo:hi], and in also unless that is empty. x may be one of the vectors.
func (t *Terms) Combine(r *Reduction, x []byte, i, lo, hi int, also []byte) {
	t.arrange(i, lo, hi)
	t.Reduce(r, x[lo:hi], also)
}

// CombineAll reduces the whole vectors into x, each chunk in its own order.
func (t *Terms) CombineAll(r *Reduction, x []byte) {
	size := r.Type.Size()
	n := len(x) / size
	for i := range t.Vectors {
		if lo, hi := ring.Chunk(n, len(t.Vectors), i); lo < hi {
			t.Combine(r, x, i, lo*size, hi*size, nil)
		}
	}
}

// pool has Terms for CombineWhole.
var pool = sync.Pool{New: func() any { return new(Terms) }}

// CombineWhole is CombineAll of the vectors that of returns, by rank.
func CombineWhole(r *Reduction, x []byte, of func(rank int) []byte) {
	t := pool.Get().(*Terms)
	defer pool.Put(t)
	if len(t.Vectors) != r.Size {
		*t = NewTerms(r.Size)
	}
	for rank := range t.Vectors {
		t.Vectors[rank] = of(rank)
	}
	t.CombineAll(r, x)
}

// arrange puts bytes lo to hi in the order of chunk i.
func (t *Terms) arrange(i, lo, hi int) {
	n := len(t.Vectors)
	for k := range n {
		r := i + 1 + k
		if r >= n {
			r -= n
		}
		t.Order[k] = t.Vectors[r][lo:hi]
	}
}

// CombineAside is Combine through a private buffer, from which the result is copied. That is faster
// between cores that share no cache: only simd.Overwrite writes quickly to lines that another core has read.
func (t *Terms) CombineAside(r *Reduction, x []byte, i, lo, hi int, also []byte) {
	if t.aside == nil {
		t.aside = aligned()
	}
	for from := lo; from < hi; from += termBytes {
		to := min(from+termBytes, hi)
		aside := t.aside[:to-from]
		t.arrange(i, from, to)
		t.Reduce(r, aside, nil)
		simd.Overwrite(x[from:to], aside)
		if len(also) > 0 {
			simd.Overwrite(also[from-lo:to-lo], aside)
		}
	}
}

// Reduce combines the slices in Order into dst, and copies the result to also.
func (t *Terms) Reduce(r *Reduction, dst, also []byte) {
	if r.Op != Sum && r.Op != Mean || !t.sum(r, dst, also) {
		t.chain(r, dst)
		r.Leave(dst)
		copy(also, dst)
		return
	}
	if r.Op == Mean && (r.Type.Integral() || r.factor()) {
		r.Leave(dst)
		copy(also, dst)
	}
}

// sum adds Order in one pass, and returns false if the type has no kernel for that. It also scales
// floats, unless both the mean and After apply: these round separately, in Reduce.
func (t *Terms) sum(r *Reduction, dst, also []byte) bool {
	by := 1.0
	switch {
	case r.Op == Mean && !r.factor():
		by = 1 / float64(r.Size)
	case r.Op == Sum && r.factor():
		by = r.After
	}
	switch r.Type {
	case Float32:
		t.f32.set(dst, also, t.Order)
		sumScaled(&simd.Float32, &t.f32, float32(by))
	case Float64:
		t.f64.set(dst, also, t.Order)
		sumScaled(&simd.Float64, &t.f64, by)
	case Int32:
		t.i32.set(dst, also, t.Order)
		simd.Int32.Sum(t.i32.dsts, t.i32.srcs)
	case Int64:
		t.i64.set(dst, also, t.Order)
		simd.Int64.Sum(t.i64.dsts, t.i64.srcs)
	default:
		return false
	}
	return true
}

func sumScaled[T float32 | float64](k *simd.Kernels[T], o *operands[T], by T) {
	if by == 1 {
		k.Sum(o.dsts, o.srcs)
	} else {
		k.SumScale(o.dsts, o.srcs, by)
	}
}

func (o *operands[T]) set(dst, also []byte, srcs [][]byte) {
	o.dsts = append(o.dsts[:0], elements[T](dst))
	if len(also) > 0 {
		o.dsts = append(o.dsts, elements[T](also))
	}
	o.srcs = o.srcs[:0]
	for _, s := range srcs {
		o.srcs = append(o.srcs, elements[T](s))
	}
}

// termBytes is how much is combined at a time.
const termBytes = 32 << 10

// aligned returns termBytes bytes, aligned for every type.
func aligned() []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(new([termBytes / 8]int64))), termBytes)
}

// chain is the fallback of Reduce: it combines Order pairwise, with the partial result as the left operand.
func (t *Terms) chain(r *Reduction, dst []byte) {
	if t.scratch[0] == nil {
		t.scratch = [2][]byte{aligned(), aligned()}
	}
	for lo := 0; lo < len(dst); lo += termBytes {
		hi := min(lo+termBytes, len(dst))
		d, acc := dst[lo:hi], t.Order[0][lo:hi]
		for k, v := range t.Order[1:] {
			next := d
			if v = v[lo:hi]; &v[0] != &d[0] || k < len(t.Order)-2 { // only the last operand, if it is dst, may be overwritten
				next = t.scratch[k&1][:copy(t.scratch[k&1], v)]
			}
			merge(r.Op, r.Type, next, acc)
			acc = next
		}
		if &acc[0] != &d[0] {
			copy(d, acc)
		}
	}
}

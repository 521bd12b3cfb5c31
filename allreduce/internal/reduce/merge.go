// Package reduce implements the arithmetic of package allreduce. It reduces the vectors of all
// peers either pairwise, as they arrive (Reduction.Merge), or in one pass when all are present
// (Terms). Vectors are passed as the bytes of their memory, aligned for their type.
package reduce

import (
	"sync"
	"unsafe"

	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// A Reduction describes how the vectors of all peers are combined. Its method Merge is the function
// that sums two chunks. With the zero value Enter and Leave do nothing.
type Reduction struct {
	Type  Type
	Op    Op
	Size  int  // of the ring, by which a mean is divided
	Early bool // for a mean each peer divides its own elements first; else the sum is divided

	// If Scaled, Before multiplies this peer's input, and After the result.
	Scaled        bool
	Before, After float64
}

// Merge combines came, the previous peer's partial result, into our elements. With final set
// the result is complete, and Merge also applies Leave.
func (r *Reduction) Merge(mine, came []byte, final bool) {
	r.Enter(mine)
	r.Combine(mine, came)
	if final {
		r.Leave(mine)
	}
}

// MergeInto is Merge that leaves our elements unchanged, and stores the result in dst. Sums of floats, such as gradients,
// take one pass over memory.
func (r *Reduction) MergeInto(dst, mine, came []byte, final bool) {
	if r.Op != Sum || r.Enters() || (r.Type != Float32 && r.Type != Float64) {
		copy(dst, mine)
		r.Merge(dst, came, final)
		return
	}

	t := pairs.Get().(*Terms)
	defer pairs.Put(t)
	t.Order[0], t.Order[1] = came, mine
	step := *r
	step.Scaled = r.Scaled && final
	t.sum(&step, dst, nil)
}

// pairs has Terms of two vectors, for MergeInto.
var pairs = sync.Pool{New: func() any {
	t := NewTerms(2)
	return &t
}}

// Combine sets dst to src op dst, without scaling.
func (r *Reduction) Combine(dst, src []byte) { merge(r.Op, r.Type, dst, src) }

// Enters reports whether Enter changes anything.
func (r *Reduction) Enters() bool { return r.Early || r.Scaled && r.Before != 1 }

// Enter scales this peer's own elements, before they are combined with others.
func (r *Reduction) Enter(x []byte) {
	if r.Early {
		average(r.Type, x, r.Size)
	}
	if r.Scaled && r.Before != 1 {
		scale(r.Type, x, r.Before)
	}
}

// Leave scales complete results: it divides a mean, and applies After.
func (r *Reduction) Leave(x []byte) {
	if r.Op == Mean && !r.Early {
		average(r.Type, x, r.Size)
	}
	if r.factor() {
		scale(r.Type, x, r.After)
	}
}

// Rest sets the floats of y to x-y, the residual of a codec, and to 0 where that is not finite.
func (r *Reduction) Rest(y, x []byte) {
	switch r.Type {
	case Float32:
		residual(elements[float32](y), elements[float32](x))
	case Float64:
		residual(elements[float64](y), elements[float64](x))
	default:
		inFloat32(r.Type, y, x, residual)
	}
}

// factor reports whether results are multiplied.
func (r *Reduction) factor() bool { return r.Scaled && r.After != 1 }

// merge sets dst to src op dst, with the kernel for the type.
func merge(op Op, t Type, dst, src []byte) {
	if op == And || op == Or {
		mergeBits(op, dst, src)
		return
	}
	switch t {
	case Float32:
		apply(&simd.Float32, op, dst, src)
	case Float64:
		apply(&simd.Float64, op, dst, src)
	case Int32:
		apply(&simd.Int32, op, dst, src)
	case Int64:
		apply(&simd.Int64, op, dst, src)
	case Int8:
		mergePlain[int8](op, dst, src)
	case Uint8:
		mergePlain[uint8](op, dst, src)
	case Int16:
		mergePlain[int16](op, dst, src)
	case Uint16:
		mergePlain[uint16](op, dst, src)
	case Uint32:
		mergeUnsigned[uint32](op, Int32, dst, src)
	case Uint64:
		mergeUnsigned[uint64](op, Int64, dst, src)
	case Float16, BFloat16:
		inFloat32(t, dst, src, func(d, s []float32) { merge(op, Float32, bytesOf(d), bytesOf(s)) })
	}
}

func apply[T simd.Number](k *simd.Kernels[T], op Op, dst, src []byte) {
	d, s := elements[T](dst), elements[T](src)
	switch op {
	case Sum, Mean:
		k.Add(d, s)
	case Min:
		k.Min(d, s)
	case Max:
		k.Max(d, s)
	case Product:
		k.Mul(d, s)
	}
}

type plain interface {
	int8 | uint8 | int16 | uint16 | uint32 | uint64
}

// mergeUnsigned sums with the kernel of the signed type, which gives the same bits.
func mergeUnsigned[T plain](op Op, signed Type, dst, src []byte) {
	if op == Sum || op == Mean {
		merge(Sum, signed, dst, src)
	} else {
		mergePlain[T](op, dst, src)
	}
}

func mergePlain[T plain](op Op, dst, src []byte) {
	d, s := elements[T](dst), elements[T](src)
	s = s[:len(d)]
	switch op {
	case Sum, Mean:
		for i := range d {
			d[i] += s[i]
		}
	case Min:
		for i := range d {
			d[i] = min(s[i], d[i])
		}
	case Max:
		for i := range d {
			d[i] = max(s[i], d[i])
		}
	case Product:
		for i := range d {
			d[i] *= s[i]
		}
	}
}

// mergeBits applies And or Or, eight bytes at a time if the slices are aligned.
func mergeBits(op Op, dst, src []byte) {
	n := len(dst) &^ 7
	if n > 0 && uintptr(unsafe.Pointer(&dst[0]))%8 == 0 && uintptr(unsafe.Pointer(&src[0]))%8 == 0 {
		combineBits(op, elements[uint64](dst[:n]), elements[uint64](src[:n]))
		dst, src = dst[n:], src[n:]
	}
	combineBits(op, dst, src)
}

func combineBits[T uint8 | uint64](op Op, dst, src []T) {
	src = src[:len(dst)]
	if op == And {
		for i := range dst {
			dst[i] &= src[i]
		}
		return
	}
	for i := range dst {
		dst[i] |= src[i]
	}
}

// wideBlock is how many elements of 16 bits are widened at a time.
const wideBlock = 1024

type wideScratch struct{ dst, src [wideBlock]float32 }

var widePool = sync.Pool{New: func() any { return new(wideScratch) }}

// inFloat32 converts the 16-bit floats of dst to float32 in blocks, lets f change them, and
// converts them back. f also gets the corresponding elements of src, unless src is nil.
func inFloat32(t Type, dst, src []byte, f func(dst, src []float32)) {
	s := widePool.Get().(*wideScratch)
	defer widePool.Put(s)
	all := elements[uint16](dst)
	for lo := 0; lo < len(all); lo += wideBlock {
		part := all[lo:min(lo+wideBlock, len(all))]
		d := s.dst[:len(part)]
		widen(t, d, part)
		if src != nil {
			widen(t, s.src[:len(d)], elements[uint16](src)[lo:lo+len(d)])
		}
		f(d, s.src[:len(d)])
		if t == Float16 {
			simd.HalfFromFloat32(part, d)
		} else {
			simd.BFloat16FromFloat32(part, d)
		}
	}
}

func widen(t Type, dst []float32, x []uint16) {
	if t == Float16 {
		simd.Float32FromHalf(dst, x)
	} else {
		simd.Float32FromBFloat16(dst, x)
	}
}

func bytesOf(x []float32) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(x))), 4*len(x))
}

// residual sets y to x-y, and to 0 where that is not finite.
func residual[T float32 | float64](y, x []T) {
	x = x[:len(y)]
	for i := range y {
		d := x[i] - y[i]
		if d-d != 0 {
			d = 0
		}
		y[i] = d
	}
}

// average divides x by the number of peers. Floats are multiplied by the rounded 1/size,
// which is cheaper.
func average(t Type, x []byte, size int) {
	switch t {
	case Int32:
		divide[int32](x, int32(size))
	case Int64:
		divide[int64](x, int64(size))
	case Int8: // a ring may have more peers than an int8 can count
		divide[int8](x, size)
	case Uint8:
		divide[uint8](x, size)
	case Int16:
		divide[int16](x, size)
	case Uint16:
		divide[uint16](x, size)
	case Uint32:
		divide[uint32](x, uint32(size))
	case Uint64:
		divide[uint64](x, uint64(size))
	default:
		scale(t, x, 1/float64(size))
	}
}

type integer interface {
	int | int8 | uint8 | int16 | uint16 | int32 | uint32 | int64 | uint64
}

func divide[T, By integer](x []byte, by By) {
	all := elements[T](x)
	for i, v := range all {
		all[i] = T(By(v) / by)
	}
}

// scale multiplies floats; the factor is rounded to their type first, or to
// float32 for those of 16 bits.
func scale(t Type, x []byte, by float64) {
	switch t {
	case Float32:
		simd.Float32.Scale(elements[float32](x), float32(by))
	case Float64:
		simd.Float64.Scale(elements[float64](x), by)
	default:
		inFloat32(t, x, nil, func(d, _ []float32) { simd.Float32.Scale(d, float32(by)) })
	}
}

// Type is the type of elements, by its number on the wire.
type Type uint8

// The element types.
const (
	Float32 Type = iota + 1
	Float64
	Int32
	Int64
	Int8
	Uint8
	Int16
	Float16
	BFloat16
	Uint16
	Uint32
	Uint64
)

var types = [...]struct {
	name     string
	size     int
	integral bool
}{
	Float32:  {"float32", 4, false},
	Float64:  {"float64", 8, false},
	Int32:    {"int32", 4, true},
	Int64:    {"int64", 8, true},
	Int8:     {"int8", 1, true},
	Uint8:    {"uint8", 1, true},
	Int16:    {"int16", 2, true},
	Float16:  {"float16", 2, false},
	BFloat16: {"bfloat16", 2, false},
	Uint16:   {"uint16", 2, true},
	Uint32:   {"uint32", 4, true},
	Uint64:   {"uint64", 8, true},
}

// Valid reports whether there is such a type.
func (t Type) Valid() bool { return t >= Float32 && int(t) < len(types) }

// Name returns the name that the type has in Go, or would have.
func (t Type) Name() string { return types[t].name }

// Size returns the number of bytes of one element.
func (t Type) Size() int { return types[t].size }

// Integral reports whether the elements are integers.
func (t Type) Integral() bool { return t.Valid() && types[t].integral }

// Op is a reduction operation, by its number on the wire.
type Op uint8

// The operations.
const (
	Sum Op = iota
	Mean
	Min
	Max
	Product
	And
	Or
)

// Suits reports whether the operation can be applied to elements of the type.
func (op Op) Suits(t Type) bool { return op <= Product || op <= Or && t.Integral() }

// elements reinterprets b as a slice of T.
func elements[T any](b []byte) []T {
	var element T
	return unsafe.Slice((*T)(unsafe.Pointer(unsafe.SliceData(b))), len(b)/int(unsafe.Sizeof(element)))
}

package allreduce

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"unsafe"

	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// The arguments of collectives: a Vector (a slice whose element Type is known at run time), an Op, and
// the errors for invalid calls. The arithmetic is in internal/reduce, whose constants have the same values.

// Type is the type of the elements of a Vector.
type Type uint8

// The element types. Their numbers are part of the wire format.
const (
	Float32 Type = iota + 1
	Float64
	Int32
	Int64
	Int8
	Uint8
	Int16
	Float16  // of F16
	BFloat16 // of BF16
	Uint16
	Uint32
	Uint64
)

// Types returns all element types.
func Types() (all []Type) {
	for t := Float32; t.valid(); t++ {
		all = append(all, t)
	}
	return all
}

func (t Type) valid() bool { return reduce.Type(t).Valid() }

// integral reports whether the elements are integers.
func (t Type) integral() bool { return reduce.Type(t).Integral() }

// String returns the name that the type has in Go, or would have.
func (t Type) String() string {
	if !t.valid() {
		return fmt.Sprintf("type %d", uint8(t))
	}
	return reduce.Type(t).Name()
}

// Size returns the number of bytes of one element.
func (t Type) Size() int {
	if !t.valid() {
		panic(fmt.Sprintf("allreduce: size of %v", t))
	}
	return reduce.Type(t).Size()
}

// Number is the constraint for element types on which Go has arithmetic.
type Number interface {
	float32 | float64 | int32 | int64 | int16 | int8 | uint8 | uint16 | uint32 | uint64
}

// Element is the constraint for all element types.
type Element interface {
	Number | F16 | BF16
}

// F16 is a number in IEEE 754 binary16: eleven bits of precision, up to 65504.
// Each addition is made in float32 and rounded to F16, so a sum loses precision at
// every peer; a float32 vector with the codec half sends as few bytes. For a mean each
// peer divides before the sum, so that the sum does not overflow.
type F16 uint16

// BF16 is the upper half of a float32: its range, and eight bits of precision.
// Additions are made in float32 and rounded.
type BF16 uint16

// NewF16 rounds to nearest, ties to even.
func NewF16(f float32) F16 { return F16(simd.Half(f)) }

// Float32 converts h exactly.
func (h F16) Float32() float32 { return simd.FromHalf(uint16(h)) }

// NewBF16 rounds to nearest, ties to even. A NaN becomes a quiet NaN.
func NewBF16(f float32) BF16 {
	u := math.Float32bits(f)
	if f != f {
		return BF16(u>>16 | 0x40)
	}
	return BF16((u + 0x7fff + u>>16&1) >> 16)
}

// Float32 converts b exactly.
func (b BF16) Float32() float32 { return math.Float32frombits(uint32(b) << 16) }

// Vector is a slice of numbers whose type is known at run time only. It shares
// the memory of the slice that it was made from. Elements are sent in their memory
// layout, so all peers must have the same byte order.
type Vector struct {
	at  unsafe.Pointer
	len int
	typ Type
}

// Of returns x as a Vector.
func Of[T Element](x []T) Vector {
	return Vector{unsafe.Pointer(unsafe.SliceData(x)), len(x), typeOf[T]()}
}

func typeOf[T Element]() Type {
	switch any(*new(T)).(type) {
	case float32:
		return Float32
	case float64:
		return Float64
	case int32:
		return Int32
	case int64:
		return Int64
	case int8:
		return Int8
	case uint8:
		return Uint8
	case int16:
		return Int16
	case F16:
		return Float16
	case BF16:
		return BFloat16
	case uint16:
		return Uint16
	case uint32:
		return Uint32
	case uint64:
		return Uint64
	}
	panic("unreachable")
}

// Over reinterprets b as a Vector of type t, without copying. It is for memory
// that was not allocated as a slice of numbers; Elements returns such a slice.
// It panics if b does not hold whole elements or is not aligned for them.
func Over(b []byte, t Type) Vector {
	size := t.Size()
	if len(b)%size != 0 || uintptr(unsafe.Pointer(unsafe.SliceData(b)))%uintptr(size) != 0 {
		panic(fmt.Sprintf("allreduce: %v in %d bytes at %p", t, len(b), unsafe.SliceData(b)))
	}
	return over(b, t, len(b)/size)
}

// over returns n elements at the start of b as a Vector.
func over(b []byte, t Type, n int) Vector {
	if n*t.Size() > len(b) {
		panic(fmt.Sprintf("allreduce: %d %v elements do not fit in %d bytes", n, t, len(b)))
	}
	return Vector{unsafe.Pointer(unsafe.SliceData(b)), n, t}
}

// Len returns the number of elements.
func (x Vector) Len() int { return x.len }

// Type returns the type of the elements.
func (x Vector) Type() Type { return x.typ }

// Bytes returns the memory of the elements.
func (x Vector) Bytes() []byte {
	if x.len == 0 {
		return nil
	}
	return unsafe.Slice((*byte)(x.at), x.len*x.typ.Size())
}

// Hash returns the XXH3 of the vector's memory. It detects accidental differences,
// but is not cryptographic.
func (x Vector) Hash() uint64 { return simd.Hash(x.Bytes()) }

// Slice returns elements lo to hi, in the same memory.
func (x Vector) Slice(lo, hi int) Vector {
	if lo < 0 || hi < lo || hi > x.len {
		panic(fmt.Sprintf("allreduce: elements %d to %d are out of range for a vector of %d", lo, hi, x.len))
	}
	if lo == hi {
		return Vector{nil, 0, x.typ}
	}
	return Vector{unsafe.Add(x.at, lo*x.typ.Size()), hi - lo, x.typ}
}

// Elements returns the slice that x was made of, or panics if T is not its type.
func Elements[T Element](x Vector) []T {
	if t := typeOf[T](); t != x.typ {
		panic(fmt.Sprintf("allreduce: cannot access a vector of %v as %v", x.typ, t))
	}
	return unsafe.Slice((*T)(x.at), x.len)
}

// combineBytes is how much Combine processes per kernel call. The garbage collector
// can preempt the goroutine only between calls.
const combineBytes = 1 << 20

// Combine stores the sum of xs, in their order, times by, in each of dsts, in
// one pass over memory. All must have the length and the type of the first of
// dsts, float32 or float64, else it panics. A dst may be one of xs.
func Combine(dsts, xs []Vector, by float64) {
	n := dsts[0].len
	step := combineBytes / dsts[0].typ.Size()
	for lo := 0; lo < n; lo += step {
		hi := min(lo+step, n)
		if dsts[0].typ == Float32 {
			combine(&simd.Float32, parts[float32](dsts, lo, hi), parts[float32](xs, lo, hi), float32(by))
		} else {
			combine(&simd.Float64, parts[float64](dsts, lo, hi), parts[float64](xs, lo, hi), by)
		}
	}
}

// SquaredNorm returns the sum of the squares of x, which must be of float32 or float64. It is NaN if an element
// is not finite, and infinite if only the sum is. Its last bits may differ between processors.
func SquaredNorm(x Vector) float64 {
	if x.typ == Float32 {
		return squaredNorm(simd.Squares32, Elements[float32](x))
	}
	return squaredNorm(simd.Squares64, Elements[float64](x))
}

func squaredNorm[T float32 | float64](squares func([]T) float64, x []T) (sum float64) {
	for part := range slices.Chunk(x, combineBytes/8) {
		sum += squares(part)
	}
	if math.IsInf(sum, 0) && slices.ContainsFunc(x, func(v T) bool { return v-v != 0 }) {
		return math.NaN()
	}
	return sum
}

func parts[T float32 | float64](all []Vector, lo, hi int) [][]T {
	out := make([][]T, len(all))
	for i, x := range all {
		out[i] = Elements[T](x)[lo:hi:hi]
	}
	return out
}

func combine[T float32 | float64](k *simd.Kernels[T], dsts, xs [][]T, by T) {
	switch {
	case by != 1:
		k.SumScale(dsts, xs, by)
	case len(xs) > 1:
		k.Sum(dsts, xs)
	default:
		for _, d := range dsts {
			copy(d, xs[0])
		}
	}
}

// Op is the operation by which a collective reduces the vectors of all peers.
type Op uint8

// The operations of an all-reduce. Their numbers are part of the wire format.
// Sums and products of integers wrap around; a mean of integers is the sum
// divided by the number of peers, rounded towards zero. Min and Max of floats
// are NaN if any operand is.
const (
	Sum Op = iota
	Mean
	Min
	Max
	Product
	And // bit by bit, of integers
	Or  // likewise
)

var opNames = [...]string{"sum", "mean", "min", "max", "product", "and", "or"}

// String returns the name of the operation in lower case.
func (op Op) String() string {
	if int(op) < len(opNames) {
		return opNames[op]
	}
	return fmt.Sprintf("op %d", uint8(op))
}

// Errors for invalid arguments. Such a call sends nothing and takes no sequence
// number. If all peers make it, the Comm remains usable. If only one does, the
// others wait for that peer, or get ErrMismatch from its next collective.
var (
	// ErrRank reports a rank that is not in the ring, or the caller's own rank
	// where another is required.
	ErrRank = errors.New("allreduce: no such rank")
	// ErrParts reports parts that do not make up the vector.
	ErrParts = errors.New("allreduce: parts do not fit")
	// ErrType reports vectors of several types, an operation that the type does
	// not have, or a vector that was not made by Of.
	ErrType = errors.New("allreduce: wrong type")
	// ErrWeight reports weights whose sum is not a positive number. All peers get it.
	ErrWeight = errors.New("allreduce: invalid weights")
)

func (e *engine) checkRank(call string, rank int) error {
	if rank < 0 || rank >= e.size {
		return fmt.Errorf("%w: %s rank %d of %d", ErrRank, call, rank, e.size)
	}
	return nil
}

func checkType(call string, x Vector) error {
	if !x.typ.valid() {
		return fmt.Errorf("%w: %s a vector of %v", ErrType, call, x.typ)
	}
	return nil
}

func checkOp(call string, x Vector, op Op) error {
	if err := checkType(call, x); err != nil {
		return err
	}
	if !reduce.Op(op).Suits(reduce.Type(x.typ)) {
		return fmt.Errorf("%w: %s: the %v of %v is not supported", ErrType, call, op, x.typ)
	}
	return nil
}

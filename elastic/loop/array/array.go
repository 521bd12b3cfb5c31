// Package array provides a slice of either float32 or float64, for code that handles weights and gradients
// of both types.
//
// This package serves ringrun itself. Training programs do not need to import it.
package array

import (
	"encoding/binary"
	"io"
	"math"
	"slices"
	"unsafe"
)

// An Array is a slice of float32 or of float64. One of the two fields is nil.
type Array struct {
	F32 []float32
	F64 []float64
}

// New returns n elements of size bytes, 4 or 8.
func New(size, n int) Array {
	if size == 4 {
		return Array{F32: make([]float32, n)}
	}
	return Array{F64: make([]float64, n)}
}

// Len returns the number of elements.
func (a Array) Len() int { return len(a.F32) + len(a.F64) }

// Size returns the size of an element in bytes.
func (a Array) Size() int {
	if a.F64 != nil {
		return 8
	}
	return 4
}

// Part returns elements lo to hi-1, without copying. Any part of the zero Array is the zero Array.
func (a Array) Part(lo, hi int) Array {
	switch {
	case a.F64 != nil:
		return Array{F64: a.F64[lo:hi]}
	case a.F32 != nil:
		return Array{F32: a.F32[lo:hi]}
	}
	return Array{}
}

// Backing returns the slice, as tensor.WithBacking takes it.
func (a Array) Backing() any {
	if a.F64 != nil {
		return a.F64
	}
	return a.F32
}

// Bytes returns the memory of the elements.
func (a Array) Bytes() []byte {
	at := unsafe.Pointer(unsafe.SliceData(a.F32))
	if a.F64 != nil {
		at = unsafe.Pointer(unsafe.SliceData(a.F64))
	}
	return unsafe.Slice((*byte)(at), a.Len()*a.Size())
}

// Over is the inverse of Bytes, for elements of size bytes.
func Over(b []byte, size int) Array {
	at := unsafe.Pointer(unsafe.SliceData(b))
	if size == 4 {
		return Array{F32: unsafe.Slice((*float32)(at), len(b)/4)}
	}
	return Array{F64: unsafe.Slice((*float64)(at), len(b)/8)}
}

// At returns element i, whatever the type.
func (a Array) At(i int) float64 {
	if a.F64 != nil {
		return a.F64[i]
	}
	return float64(a.F32[i])
}

// Set changes element i.
func (a Array) Set(i int, x float64) {
	if a.F64 != nil {
		a.F64[i] = x
	} else {
		a.F32[i] = float32(x)
	}
}

// Zero makes all elements zero.
func (a Array) Zero() {
	for b := a.Bytes(); len(b) > 0; {
		b = b[clearSome(b):]
	}
}

// CopyFrom copies the elements of b, which has the same type and length.
func (a Array) CopyFrom(b Array) {
	to, from := a.Bytes(), b.Bytes()
	piece := atOnceBytes
	if len(from) <= atOnceBytes {
		piece = cachedBytes
	}

	for len(to) > 0 && len(from) > 0 {
		n := copySome(to, from[:min(len(from), piece)])
		to, from = to[n:], from[n:]
	}
}

// atOnceBytes is how much is copied or cleared at a time. The runtime cannot interrupt copy and clear, which take a
// second for a large parameter whose pages are new. A peer with one processor would send no heartbeat meanwhile.
// It can interrupt the calls of copySome and clearSome.
const atOnceBytes = 8 << 20

// cachedBytes is how much of an array that fits a cache is copied at a time. From 2 MiB on the runtime may write past
// the caches, and the next reader would have to fetch it all from memory.
const cachedBytes = 1 << 20

//go:noinline
func copySome(to, from []byte) int { return copy(to, from) }

//go:noinline
func clearSome(b []byte) int {
	n := min(len(b), atOnceBytes)
	clear(b[:n])
	return n
}

// pieceBytes is how much of an array is encoded at a time.
const pieceBytes = 64 << 10

// isLittleEndian is set if elements lie in memory as Write encodes them.
var isLittleEndian = binary.NativeEndian.Uint16([]byte{1, 0}) == 1

// Write writes the elements to w, little-endian.
func (a Array) Write(w io.Writer) error {
	if !isLittleEndian {
		return a.encode(w)
	}
	for piece := range slices.Chunk(a.Bytes(), pieceBytes) {
		if _, err := w.Write(piece); err != nil {
			return err
		}
	}
	return nil
}

func (a Array) encode(w io.Writer) error {
	per := pieceBytes / a.Size()
	buf := make([]byte, 0, a.Size()*min(per, a.Len()))
	for lo := 0; lo < a.Len(); lo += per {
		piece := a.Part(lo, min(lo+per, a.Len()))
		buf = buf[:0]
		for _, x := range piece.F32 {
			buf = binary.LittleEndian.AppendUint32(buf, math.Float32bits(x))
		}
		for _, x := range piece.F64 {
			buf = binary.LittleEndian.AppendUint64(buf, math.Float64bits(x))
		}
		if _, err := w.Write(buf); err != nil {
			return err
		}
	}
	return nil
}

// Read fills the array with what Write wrote.
func (a Array) Read(r io.Reader) error {
	if !isLittleEndian {
		return a.decode(r)
	}
	for piece := range slices.Chunk(a.Bytes(), pieceBytes) {
		if _, err := io.ReadFull(r, piece); err != nil {
			return err
		}
	}
	return nil
}

func (a Array) decode(r io.Reader) error {
	per := pieceBytes / a.Size()
	buf := make([]byte, a.Size()*min(per, a.Len()))
	for lo := 0; lo < a.Len(); lo += per {
		piece := a.Part(lo, min(lo+per, a.Len()))
		if _, err := io.ReadFull(r, buf[:a.Size()*piece.Len()]); err != nil {
			return err
		}
		for i := range piece.F32 {
			piece.F32[i] = math.Float32frombits(binary.LittleEndian.Uint32(buf[4*i:]))
		}
		for i := range piece.F64 {
			piece.F64[i] = math.Float64frombits(binary.LittleEndian.Uint64(buf[8*i:]))
		}
	}
	return nil
}

// Finite reports whether no element is NaN or infinite.
func (a Array) Finite() bool { return finite32(a.F32) && finite64(a.F64) }

// NaN and infinity have an exponent of all ones. Adding one to that carries into the highest bit.
const (
	exponents32 = 0x7f800000 // bits of the exponent
	one32       = 0x00800000 // the lowest of them
	exponents64 = 0x7ff << 52
	one64       = 1 << 52
)

func finite64(x []float64) bool {
	over := uint64(0)
	for _, v := range x {
		over |= math.Float64bits(v)&exponents64 + one64
	}
	return over>>63 == 0
}

// finite32 checks eight elements at a time, as four 64-bit words, so that memory bandwidth is the limit.
func finite32(x []float32) bool {
	over := uint32(0)
	for len(x) > 0 && (len(x) < 8 || uintptr(unsafe.Pointer(&x[0]))%8 != 0) {
		over |= math.Float32bits(x[0])&exponents32 + one32
		x = x[1:]
	}
	if len(x) == 0 {
		return over>>31 == 0
	}
	const exponents, one, highest = exponents32<<32 | exponents32, one32<<32 | one32, 1<<63 | 1<<31
	pairs := unsafe.Slice((*uint64)(unsafe.Pointer(&x[0])), len(x)/2)
	rest := x[2*(len(pairs)&^3):]
	var a, b, c, d uint64
	for ; len(pairs) >= 4; pairs = pairs[4:] {
		p := (*[4]uint64)(pairs)
		a |= p[0]&exponents + one
		b |= p[1]&exponents + one
		c |= p[2]&exponents + one
		d |= p[3]&exponents + one
	}
	return over>>31 == 0 && (a|b|c|d)&highest == 0 && finite32(rest)
}

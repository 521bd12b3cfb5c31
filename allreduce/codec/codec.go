// Package codec implements codecs that make an all-reduce send fewer bytes: Zstd, which is lossless, and
// the types in lossy.go, which round. ByName returns one for allreduce.Config.Codec. This file also
// has the code that the lossy codecs share: block layout, and conversion to float32 and to 16 bits.
//
// This package serves ringrun itself, and programs that choose a codec for their own collectives.
package codec

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"unsafe"

	"github.com/ringrun/ringrun/allreduce"
)

// codecs has a constructor for each codec, in the order of their IDs.
var codecs = []func() allreduce.Codec{
	func() allreduce.Codec { return allreduce.Raw },
	func() allreduce.Codec { return Half{} },
	func() allreduce.Codec { return new(Zstd) },
	func() allreduce.Codec { return Int8{} },
	func() allreduce.Codec { return BF16{} },
	func() allreduce.Codec { return Int4{} },
	func() allreduce.Codec { return Natural{} },
	func() allreduce.Codec { return OneBit{} },
	func() allreduce.Codec { return QSGD{} },
}

func init() {
	for _, c := range codecs {
		allreduce.RegisterCodec(c())
	}
}

// Names returns the names that ByName knows, in the order of their IDs.
func Names() (names []string) {
	for _, c := range codecs {
		names = append(names, c().Name())
	}
	return names
}

// ByName returns a new codec with one of the names in Names.
func ByName(name string) (allreduce.Codec, error) {
	for _, c := range codecs {
		if c := c(); c.Name() == name {
			return c, nil
		}
	}
	return nil, fmt.Errorf("codec: unknown codec %q; the codecs are %s", name, strings.Join(Names(), ", "))
}

// A Loss bounds the error of an element after one encoding and decoding; the bound is the
// sum of both terms. An all-reduce with Direct encodes each contribution once, and the sum
// once more; with Ring every peer encodes the partial sum.
type Loss struct {
	Own   float64 // as a fraction of the element's magnitude
	Block float64 // as a fraction of the greatest magnitude in its block
}

// LossOf returns the result of the codec's Loss method, or the zero Loss if it has none.
func LossOf(c allreduce.Codec) Loss {
	if c, ok := c.(interface{ Loss() Loss }); ok {
		return c.Loss()
	}
	return Loss{}
}

// A layout describes a format that encodes elements in blocks: first the scales or means of
// all blocks, then the bits of all elements.
//
//	+----------------+------------------+
//	| heads float32… | elements …       |   little-endian
//	+----------------+------------------+
type layout struct {
	block int // elements per block
	head  int // float32 values (scales or means) per block
	bits  int // bits per element
}

// size returns the encoded size of n elements, in bytes.
func (l layout) size(n int) int { return l.heads(n) + (n*l.bits+7)/8 }

func (l layout) heads(n int) int { return 4 * l.head * ((n + l.block - 1) / l.block) }

// scratch holds one batch of elements during conversion.
type scratch struct {
	floats [4096]float32
	heads  [64]float32
}

var scratches = sync.Pool{New: func() any { return new(scratch) }}

// encode appends the encoding of x to b. It calls f for one batch of blocks at a time, to fill
// in their elements and heads.
func (l layout) encode(b []byte, x allreduce.Vector, f func(elements []byte, heads, x []float32)) []byte {
	at, n := len(b), l.size(x.Len())
	b = slices.Grow(b, n)[:at+n]
	l.each(x, b[at:], func(s *scratch, x allreduce.Vector, heads, elements []byte) error {
		h := s.heads[:len(heads)/4]
		f(elements, h, load(x, s.floats[:]))
		for i, v := range h {
			binary.LittleEndian.PutUint32(heads[4*i:], math.Float32bits(v))
		}
		return nil
	})
	return b
}

// decode is the inverse of encode. It fails if f returns false, for bytes that no encoder writes:
// such values might change when they are encoded again.
func (l layout) decode(name string, x allreduce.Vector, b []byte, f func(x []float32, elements []byte, heads []float32) bool) error {
	if len(b) != l.size(x.Len()) {
		return fmt.Errorf("codec: %s: %d bytes is the wrong length for %d elements", name, len(b), x.Len())
	}
	return l.each(x, b, func(s *scratch, x allreduce.Vector, heads, elements []byte) (err error) {
		h := s.heads[:len(heads)/4]
		for i := range h {
			h[i] = math.Float32frombits(binary.LittleEndian.Uint32(heads[4*i:]))
		}
		store(x, s.floats[:], func(x []float32) {
			if !f(x, elements, h) {
				err = fmt.Errorf("codec: %s: invalid blocks", name)
			}
		})
		return err
	})
}

// each calls f for one batch of x at a time, with the batch's heads and elements in b.
func (l layout) each(x allreduce.Vector, b []byte, f func(s *scratch, x allreduce.Vector, heads, elements []byte) error) error {
	s := scratches.Get().(*scratch)
	defer scratches.Put(s)
	heads, elements := b[:l.heads(x.Len())], b[l.heads(x.Len()):]
	for lo := 0; lo < x.Len(); lo += len(s.floats) {
		hi := min(lo+len(s.floats), x.Len())
		if err := f(s, x.Slice(lo, hi), heads[l.heads(lo):l.heads(hi)], elements[lo*l.bits/8:(hi*l.bits+7)/8]); err != nil {
			return err
		}
	}
	return nil
}

// floats is embedded by the codecs that round.
type floats struct{}

// Supports reports whether t is Float32 or Float64. Other types are sent raw.
func (floats) Supports(t allreduce.Type) bool {
	return t == allreduce.Float32 || t == allreduce.Float64
}

// Lossy returns true.
func (floats) Lossy() bool { return true }

// load returns the elements of x as float32; float64 elements are converted into scratch.
func load(x allreduce.Vector, scratch []float32) []float32 {
	if x.Type() == allreduce.Float32 {
		return allreduce.Elements[float32](x)
	}
	f := scratch[:x.Len()]
	for i, v := range allreduce.Elements[float64](x) {
		f[i] = float32(v)
	}
	return f
}

// store calls put to fill x with float32 values; for float64 elements it converts through scratch.
func store(x allreduce.Vector, scratch []float32, put func(f []float32)) {
	if x.Type() == allreduce.Float32 {
		put(allreduce.Elements[float32](x))
		return
	}
	f := scratch[:x.Len()]
	put(f)
	d := allreduce.Elements[float64](x)
	for i, v := range f {
		d[i] = float64(v)
	}
}

// halfBlock is how many elements are converted at a time.
const halfBlock = 1024

type halfScratch struct {
	floats [halfBlock]float32
	halves [halfBlock]uint16
}

var halfPool = sync.Pool{New: func() any { return new(halfScratch) }}

// narrow appends the elements of x to b, converted to 16 bits each by convert.
func narrow(b []byte, x allreduce.Vector, convert func(dst []uint16, src []float32)) []byte {
	n := len(b)
	b = slices.Grow(b, 2*x.Len())[:n+2*x.Len()]
	if h, ok := halves(b[n:]); ok && x.Type() == allreduce.Float32 {
		convert(h, allreduce.Elements[float32](x))
		return b
	}
	s := halfPool.Get().(*halfScratch)
	defer halfPool.Put(s)
	for lo := 0; lo < x.Len(); lo += halfBlock {
		hi := min(lo+halfBlock, x.Len())
		h := s.halves[:hi-lo]
		convert(h, load(x.Slice(lo, hi), s.floats[:]))
		for i, u := range h {
			binary.LittleEndian.PutUint16(b[n+2*(lo+i):], u)
		}
	}
	return b
}

// widen is the inverse of narrow.
func widen(name string, x allreduce.Vector, b []byte, convert func(dst []float32, src []uint16)) error {
	if len(b) != 2*x.Len() {
		return fmt.Errorf("codec: %s: %d bytes is the wrong length for %d elements", name, len(b), x.Len())
	}
	if h, ok := halves(b); ok && x.Type() == allreduce.Float32 {
		convert(allreduce.Elements[float32](x), h)
		return nil
	}
	s := halfPool.Get().(*halfScratch)
	defer halfPool.Put(s)
	for lo := 0; lo < x.Len(); lo += halfBlock {
		hi := min(lo+halfBlock, x.Len())
		h := s.halves[:hi-lo]
		for i := range h {
			h[i] = binary.LittleEndian.Uint16(b[2*(lo+i):])
		}
		store(x.Slice(lo, hi), s.floats[:], func(f []float32) { convert(f, h) })
	}
	return nil
}

// littleEndian reports whether this machine has the byte order of encoded frames.
var littleEndian = binary.NativeEndian.Uint16([]byte{1, 0}) == 1

// halves reinterprets b as 16-bit numbers, if its byte order and alignment allow that.
func halves(b []byte) (h []uint16, ok bool) {
	p := unsafe.Pointer(unsafe.SliceData(b))
	if !littleEndian || uintptr(p)%unsafe.Alignof(uint16(0)) != 0 {
		return nil, false
	}
	return unsafe.Slice((*uint16)(p), len(b)/2), true
}

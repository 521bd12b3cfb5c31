// Package strided reads tensors as PyTorch lays them out: elements of one type, at the distances that strides give.
package strided

import (
	"bufio"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A Type is an element type that both safetensors and PyTorch have.
type Type struct {
	Name      safetensors.Type
	TorchName string
	Size      int // in bytes
}

var types = []Type{
	{"F64", "float64", 8}, {"F32", "float32", 4}, {"F16", "float16", 2}, {"BF16", "bfloat16", 2},
	{"I64", "int64", 8}, {"I32", "int32", 4}, {"I16", "int16", 2}, {"I8", "int8", 1},
	{"U64", "uint64", 8}, {"U32", "uint32", 4}, {"U16", "uint16", 2}, {"U8", "uint8", 1},
	{"BOOL", "bool", 1}, {"C64", "complex64", 8},
	{"F8_E4M3", "float8_e4m3fn", 1}, {"F8_E5M2", "float8_e5m2", 1}, {"F8_E8M0", "float8_e8m0fnu", 1},
	{"F8_E4M3FNUZ", "float8_e4m3fnuz", 1}, {"F8_E5M2FNUZ", "float8_e5m2fnuz", 1},
}

// TypeNamed finds a type by either of its names.
func TypeNamed(name string) (_ Type, ok bool) {
	for _, t := range types {
		if name == string(t.Name) || name == t.TorchName {
			return t, true
		}
	}
	return Type{}, false
}

// A Layout gives the place of each element of a tensor, relative to the first.
type Layout struct {
	ElementSize int // in bytes
	Shape       []int
	Strides     []int // in elements
}

// A Conversion returns the bytes to write for a stored element. It may append to the empty buffer.
type Conversion func(buffer, element []byte) []byte

// Fits reports whether the layout is valid, and stays within the given number of bytes.
func (l Layout) Fits(limit int64) bool {
	_, fits := l.span(limit)
	return fits
}

// Write writes the elements in row-major order. convert may be nil. A contiguous tensor without a conversion is streamed;
// otherwise the bytes from the first element to the last are held in memory.
func (l Layout) Write(w io.Writer, stored *io.SectionReader, convert Conversion) error {
	length, fits := l.span(stored.Size())
	if !fits {
		return fmt.Errorf("the shape %v with strides %v does not fit the %d stored bytes", l.Shape, l.Strides, stored.Size())
	}
	if length == 0 {
		return nil
	}

	in := io.NewSectionReader(stored, 0, length)
	if convert == nil && len(l.gatherer(nil).Shape) == 0 {
		_, err := io.CopyN(w, in, length)
		return err
	}

	elements := make([]byte, length)
	if _, err := io.ReadFull(in, elements); err != nil {
		return err
	}
	return l.Gather(w, elements, convert)
}

// Gather is Write for bytes in memory. The layout must fit them, and have an element.
func (l Layout) Gather(w io.Writer, stored []byte, convert Conversion) error {
	out := bufio.NewWriter(w)
	if err := l.gatherer(convert).gather(out, stored, 0); err != nil {
		return err
	}
	return out.Flush()
}

// Span returns the number of bytes from the start of the first element to the end of the last, for a valid layout.
func (l Layout) Span() int64 {
	length, _ := l.span(math.MaxInt64)
	return length
}

// RowMajor returns the strides with which the last index varies fastest.
func RowMajor(shape []int) []int {
	strides := make([]int, len(shape))
	stride := 1
	for i, n := range slices.Backward(shape) {
		strides[i] = stride
		stride *= n
	}
	return strides
}

// ColumnMajor returns the strides with which the first index varies fastest.
func ColumnMajor(shape []int) []int {
	strides := make([]int, len(shape))
	stride := 1
	for i, n := range shape {
		strides[i] = stride
		stride *= n
	}
	return strides
}

// span returns the number of bytes from the start of the first element to the end of the last.
func (l Layout) span(limit int64) (length int64, fits bool) {
	if len(l.Strides) != len(l.Shape) || slices.ContainsFunc(l.Shape, func(n int) bool { return n < 0 }) {
		return 0, false
	}
	if slices.Contains(l.Shape, 0) {
		return 0, true
	}

	available := limit / int64(l.ElementSize)
	count := int64(1)
	for i, n := range l.Shape {
		steps, stride := int64(n-1), int64(l.Strides[i])
		if steps > 0 && (stride < 0 || stride > (available-count)/steps) {
			return 0, false
		}
		count += steps * stride
	}
	return count * int64(l.ElementSize), count <= available
}

// A gatherer copies a run of adjacent elements from each place of a layout.
type gatherer struct {
	Layout
	run     int
	convert Conversion
}

func (l Layout) gatherer(convert Conversion) *gatherer {
	g := &gatherer{Layout: l, run: 1, convert: convert}
	if convert == nil {
		g.mergeContiguous()
	}
	return g
}

// mergeContiguous moves the last dimensions into the run, as far as they are contiguous.
func (g *gatherer) mergeContiguous() {
	for i, n := range slices.Backward(g.Shape) {
		if n > 1 && g.Strides[i] != g.run {
			return
		}
		g.run *= n
		g.Shape = g.Shape[:i]
	}
}

// gather writes the part of the tensor that begins at stored[0], and spans the dimensions from the given one on.
func (g *gatherer) gather(out *bufio.Writer, stored []byte, dimension int) error {
	if dimension < len(g.Shape) {
		for i := range g.Shape[dimension] {
			if err := g.gather(out, stored[i*g.Strides[dimension]*g.ElementSize:], dimension+1); err != nil {
				return err
			}
		}
		return nil
	}

	run := stored[:g.run*g.ElementSize]
	if g.convert != nil {
		run = g.convert(out.AvailableBuffer(), run)
	}
	_, err := out.Write(run)
	return err
}

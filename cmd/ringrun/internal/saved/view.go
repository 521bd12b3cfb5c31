package saved

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// An elementType is a type that both safetensors and PyTorch have.
type elementType struct {
	name      safetensors.Type
	torchName string
	size      int
}

var elementTypes = []elementType{
	{"F64", "float64", 8}, {"F32", "float32", 4}, {"F16", "float16", 2}, {"BF16", "bfloat16", 2},
	{"I64", "int64", 8}, {"I32", "int32", 4}, {"I16", "int16", 2}, {"I8", "int8", 1},
	{"U64", "uint64", 8}, {"U32", "uint32", 4}, {"U16", "uint16", 2}, {"U8", "uint8", 1},
	{"BOOL", "bool", 1}, {"C64", "complex64", 8},
	{"F8_E4M3", "float8_e4m3fn", 1}, {"F8_E5M2", "float8_e5m2", 1}, {"F8_E8M0", "float8_e8m0fnu", 1},
	{"F8_E4M3FNUZ", "float8_e4m3fnuz", 1}, {"F8_E5M2FNUZ", "float8_e5m2fnuz", 1},
}

// typeNamed finds a type by either of its names.
func typeNamed(name string) (_ elementType, ok bool) {
	for _, t := range elementTypes {
		if name == string(t.name) || name == t.torchName {
			return t, true
		}
	}
	return elementType{}, false
}

// narrowers return the bits of a float in the types that are stored as wider floats. They round as PyTorch does.
var narrowers = map[safetensors.Type]func(float64) uint64{
	"F32":  func(x float64) uint64 { return uint64(math.Float32bits(float32(x))) },
	"F16":  func(x float64) uint64 { return uint64(allreduce.NewF16(float32(x))) },
	"BF16": func(x float64) uint64 { return uint64(allreduce.NewBF16(float32(x))) },
	"I64":  rounded, "I32": rounded, "I16": rounded, "I8": rounded,
	"U64": rounded, "U32": rounded, "U16": rounded, "U8": rounded, "BOOL": rounded,
}

func rounded(x float64) uint64 { return uint64(int64(math.RoundToEven(x))) }

// floatOf decodes a float of 4 or 8 bytes.
func floatOf(element []byte) float64 {
	if len(element) == 4 {
		return float64(math.Float32frombits(binary.LittleEndian.Uint32(element)))
	}
	return math.Float64frombits(binary.LittleEndian.Uint64(element))
}

// A view is a catalog entry that has been checked against the stored bytes.
type view struct {
	elements  *io.SectionReader
	size      int // bytes of a stored element
	isFloat64 bool
	shape     []int
	strides   []int
	narrow    func(float64) uint64 // nil if the elements keep their type
	newSize   int                  // bytes of an element of the tensor
}

func newView(e elastic.CatalogEntry, to elementType, values []value) (*view, error) {
	place := elastic.CatalogView{Type: e.Type}
	source := sectionOf(nil)
	if e.View != nil {
		place = *e.View
		if place.Value < 0 || place.Value >= len(values) {
			return nil, fmt.Errorf("it refers to value %d, but the state has %d", place.Value, len(values))
		}
		source = values[place.Value].elements
	}

	from, _ := typeNamed(place.Type)
	v := &view{size: from.size, isFloat64: from.name == safetensors.F64, newSize: to.size, shape: e.Shape, strides: place.Strides}
	if from != to {
		v.narrow = narrowers[to.name]
		if (from.name != safetensors.F32 && from.name != safetensors.F64) || v.narrow == nil {
			return nil, fmt.Errorf("it is stored as %s, which cannot be converted to %s", place.Type, e.Type)
		}
	}

	start, startFits := bytesOf([]int{place.Offset}, int64(v.size), source.Size())
	length, fits := bytesOf(v.shape, int64(v.size), source.Size()-start)
	if !startFits || !fits {
		return nil, fmt.Errorf("its shape %v at offset %d does not fit the %d stored bytes", v.shape, place.Offset, source.Size())
	}
	v.elements = io.NewSectionReader(source, start, length)

	if len(v.strides) == 0 || length == 0 {
		v.strides = rowMajorStrides(v.shape)
	} else if !v.staysWithin(int(length) / v.size) {
		return nil, fmt.Errorf("its strides %v do not fit its shape %v", v.strides, v.shape)
	}
	return v, nil
}

// staysWithin reports whether the strides lead only to the first count elements.
func (v *view) staysWithin(count int) bool {
	if len(v.strides) != len(v.shape) {
		return false
	}

	room := count - 1
	for i, n := range v.shape {
		if n > 1 && (v.strides[i] < 0 || v.strides[i] > room/(n-1)) {
			return false
		}
		room -= (n - 1) * v.strides[i]
	}
	return true
}

// isBlank reports whether the elements are all NaN as float64, or all bytes of 0xFF.
func (v *view) isBlank() bool {
	in := bufio.NewReader(io.NewSectionReader(v.elements, 0, v.elements.Size()))
	element := make([]byte, v.size)
	for {
		if _, err := io.ReadFull(in, element); err != nil {
			return err == io.EOF // write reports other errors
		}

		isNaN := v.isFloat64 && math.IsNaN(floatOf(element))
		if !isNaN && bytes.Count(element, []byte{0xFF}) < v.size {
			return false
		}
	}
}

// write writes the elements in row-major order.
func (v *view) write(w io.Writer) error {
	in := io.NewSectionReader(v.elements, 0, v.elements.Size())
	if in.Size() == 0 || (v.narrow == nil && slices.Equal(v.strides, rowMajorStrides(v.shape))) {
		_, err := io.Copy(w, in)
		return err
	}

	stored := make([]byte, in.Size())
	if _, err := io.ReadFull(in, stored); err != nil {
		return err
	}
	out := bufio.NewWriter(w)
	v.gather(out, stored, 0)
	return out.Flush()
}

// gather writes the part of the tensor that begins at stored[0], and spans the dimensions from the given one on.
func (v *view) gather(out *bufio.Writer, stored []byte, dimension int) {
	if dimension < len(v.shape) {
		for i := range v.shape[dimension] {
			v.gather(out, stored[i*v.strides[dimension]*v.size:], dimension+1)
		}
		return
	}

	element := stored[:v.size]
	if v.narrow != nil {
		element = binary.LittleEndian.AppendUint64(out.AvailableBuffer(), v.narrow(floatOf(element)))[:v.newSize]
	}
	_, _ = out.Write(element) // Flush returns the error
}

func rowMajorStrides(shape []int) []int {
	strides := make([]int, len(shape))
	stride := 1
	for i, n := range slices.Backward(shape) {
		strides[i] = stride
		stride *= n
	}
	return strides
}

func columnMajorStrides(shape []int) []int {
	strides := make([]int, len(shape))
	stride := 1
	for i, n := range shape {
		strides[i] = stride
		stride *= n
	}
	return strides
}

package saved

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/torchfile/strided"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// An elementType is a type that both safetensors and PyTorch have.
type elementType struct {
	name      safetensors.Type
	torchName string
	size      int
}

// typeNamed finds a type by either of its names.
func typeNamed(name string) (_ elementType, ok bool) {
	t, ok := strided.TypeNamed(name)
	return elementType{t.Name, t.TorchName, t.Size}, ok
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
		v.strides = strided.RowMajor(v.shape)
	} else if !v.layout().Fits(length) {
		return nil, fmt.Errorf("its strides %v do not fit its shape %v", v.strides, v.shape)
	}
	return v, nil
}

func (v *view) layout() strided.Layout {
	return strided.Layout{ElementSize: v.size, Shape: v.shape, Strides: v.strides}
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
	if v.narrow == nil {
		return v.layout().Write(w, v.elements, nil)
	}
	return v.layout().Write(w, v.elements, func(buffer, element []byte) []byte {
		return binary.LittleEndian.AppendUint64(buffer, v.narrow(floatOf(element)))[:v.newSize]
	})
}

func columnMajorStrides(shape []int) []int { return strided.ColumnMajor(shape) }

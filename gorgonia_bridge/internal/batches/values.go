package batches

import (
	"encoding/binary"
	"io"
	"math"
	"net"
	"reflect"
	"slices"
	"unsafe"

	"github.com/zeebo/xxh3"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// This file treats the values of Gorgonia as bytes, whatever the type of their elements.

// memoryOf returns the elements of a value where they lie, or nil if they do not lie together.
func memoryOf(value gorgonia.Value) []byte {
	switch v := value.(type) {
	case *tensor.Dense:
		if !v.RequiresIterator() && isPlainType(v.Dtype()) {
			return v.Raw[:min(len(v.Raw), sizeOf(v.Dtype(), v.Shape()))]
		}
	case gorgonia.Scalar:
		return unsafe.Slice((*byte)(reflect.ValueOf(v).UnsafePointer()), v.Dtype().Size())
	}
	return nil
}

// bytesOf is memoryOf, but copies the elements of a view with gaps.
func bytesOf(value gorgonia.Value) []byte {
	if d, isDense := value.(*tensor.Dense); isDense && d.RequiresIterator() {
		value = d.Materialize()
	}
	return memoryOf(value)
}

func addressOf(value gorgonia.Value) uintptr {
	switch v := value.(type) {
	case *tensor.Dense:
		return uintptr(unsafe.Pointer(unsafe.SliceData(v.Raw)))
	case gorgonia.Scalar:
		return v.Uintptr()
	}
	return 0
}

// isPlainType reports whether elements of a type are numbers or truth values, and hold no pointer.
func isPlainType(dtype tensor.Dtype) bool {
	return dtype.Kind() >= reflect.Bool && dtype.Kind() <= reflect.Complex128
}

func sizeOf(dtype tensor.Dtype, shape tensor.Shape) int {
	size := int(dtype.Size())
	for _, length := range shape {
		size *= length
	}
	return size
}

// newValueFor returns zeros that can be the value of a node.
func newValueFor(node *gorgonia.Node, isColumnMajor bool) gorgonia.Value {
	if node.IsScalar() {
		return gorgonia.NodeFromAny(gorgonia.NewGraph(), reflect.Zero(node.Dtype().Type).Interface()).Value()
	}

	options := []tensor.ConsOpt{tensor.Of(node.Dtype()), tensor.WithShape(node.Shape().Clone()...)}
	if isColumnMajor {
		options = append(options, tensor.AsFortran(nil))
	}
	return tensor.New(options...)
}

// floatsOf is empty unless the value has floats that lie together.
func floatsOf(value gorgonia.Value) array.Array {
	floats, _ := array.Of(value)
	return floats
}

func isFinite(a array.Array) bool {
	return !kernels.Any(a.Len(), kernels.ScanCost, func(lo, hi int) bool {
		// A sum is faster than a look at each element, but may overflow.
		part := a.Part(lo, hi)
		sum := float64(kernels.Loops32.Total(part.F32)) + kernels.Loops64.Total(part.F64)
		return (math.IsNaN(sum) || math.IsInf(sum, 0)) && !part.Finite()
	})
}

// A sample has so many windows of so many bytes.
const (
	sampleWindows = 64
	windowBytes   = 64
)

// sampleOf hashes some evenly spaced windows of a large array, in a time that does not depend on its length. shift moves them.
func sampleOf(memory []byte, windows int, shift uint64) uint64 {
	stride := (len(memory) + windows - 1) / windows
	if stride <= windowBytes {
		return xxh3.Hash(memory)
	}

	var sample [sampleWindows * windowBytes]byte
	offset := int(shift * windowBytes % uint64(stride))
	for i := range windows {
		copy(sample[i*windowBytes:][:windowBytes], memory[min(i*stride+offset, len(memory)):])
	}
	return xxh3.Hash(sample[:windows*windowBytes])
}

// mix returns a hash of some numbers in their order.
func mix(numbers ...uint64) (hash uint64) {
	var word [8]byte
	for _, number := range numbers {
		binary.LittleEndian.PutUint64(word[:], number)
		hash = xxh3.HashSeed(word[:], hash)
	}
	return hash
}

// pieces are bytes that need not lie together, so that a large state is never copied only to join them.
type pieces [][]byte

func (p pieces) len() (length int) {
	for _, piece := range p {
		length += len(piece)
	}
	return length
}

func (p pieces) join() []byte { return slices.Concat(p...) }

func (p pieces) writeTo(w io.Writer) error {
	for _, piece := range p {
		if _, err := w.Write(piece); err != nil {
			return err
		}
	}
	return nil
}

func (p pieces) copyTo(memory []byte) {
	for _, piece := range p {
		memory = memory[copy(memory, piece):]
	}
}

func (p pieces) equal(memory []byte) bool {
	if p.len() != len(memory) {
		return false
	}
	for _, piece := range p {
		if string(piece) != string(memory[:len(piece)]) {
			return false
		}
		memory = memory[len(piece):]
	}
	return true
}

func (p pieces) reader() io.Reader {
	// Reading consumes the slice of a Buffers.
	buffers := net.Buffers(slices.Clone(p))
	return &buffers
}

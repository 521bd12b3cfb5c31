package weights

import (
	"encoding/binary"
	"fmt"
	"io"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A Form selects how Write stores weights: in full, as 16-bit floats, quantised to 8 bits, or pruned.
// The zero Form is lossless.
type Form struct {
	// Type is the element type: F32, F16, BF16, or I8 with one scale per group of up to 256 elements.
	Type safetensors.Type
	// Keep is the fraction of each matrix that is written, by largest magnitude: 0.1 prunes nine
	// tenths, and 1 omits only zeros. 0 turns pruning off.
	Keep float64
}

// formTypes are the valid values of Form.Type.
var formTypes = []safetensors.Type{safetensors.F32, safetensors.F16, safetensors.BF16, safetensors.I8}

// ParseForm parses the output of String: f32, f16, bf16, i8, keep=0.1, or f16,keep=0.1.
func ParseForm(s string) (f Form, err error) {
	for _, word := range strings.Split(s, ",") {
		word = strings.TrimSpace(word)
		if part, ok := strings.CutPrefix(word, "keep="); ok {
			if f.Keep, err = strconv.ParseFloat(part, 64); err != nil || f.Keep == 0 {
				return f, fmt.Errorf("%q: %q is not a part of the weights, want more than 0 and at most 1", s, part)
			}
			continue
		}
		f.Type = safetensors.Type(strings.ToUpper(word))
		if !slices.Contains(formTypes, f.Type) {
			return f, fmt.Errorf("%q: %q is no form of weights, want f32, f16, bf16, i8, or keep= and the part to keep", s, word)
		}
	}
	return f, f.validate()
}

// String returns the form as ParseForm reads it.
func (f Form) String() string {
	words := []string{}
	if f.Type != "" {
		words = append(words, strings.ToLower(string(f.Type)))
	}
	if f.Keep != 0 {
		words = append(words, fmt.Sprint("keep=", f.Keep))
	}
	return strings.Join(words, ",")
}

func (f Form) validate() error {
	switch {
	case f.Type != "" && !slices.Contains(formTypes, f.Type):
		return fmt.Errorf("weights: a form of type %q, want one of %v", f.Type, formTypes)
	case !(f.Keep >= 0 && f.Keep <= 1):
		return fmt.Errorf("weights: a form that keeps %v of the weights, want more than 0 and at most 1", f.Keep)
	case f.Keep > 0 && f.Type == safetensors.I8:
		return fmt.Errorf("weights: a form with both I8 and Keep, want one of them")
	}
	return nil
}

// parts returns the tensors that store t in this form.
func (f Form) parts(t Tensor) []safetensors.Part {
	switch {
	case f.Keep > 0 && t.matrix():
		return f.pruned(t)
	case f.Type == safetensors.I8 && t.matrix() && t.maxMagnitude() < infinity:
		return quantised(t)
	}
	info := t.info()
	info.Type = f.typeOf(t)
	return []safetensors.Part{{Tensor: info, Write: func(w io.Writer) error {
		var b []byte
		for x := range t.pieces() {
			b = appendAs(b[:0], info.Type, x)
			if _, err := w.Write(b); err != nil {
				return err
			}
		}
		return nil
	}}}
}

// The magnitudes of infinity, and of the smallest number that F16 rounds to infinity.
var infinity, f16Overflow = math.Float32bits(float32(math.Inf(1))), math.Float32bits(65520)

// typeOf returns the floating-point type in which t is written.
func (f Form) typeOf(t Tensor) safetensors.Type {
	if f.Type == "" || f.Type == safetensors.I8 || f.Type == safetensors.F16 && t.maxMagnitude() >= f16Overflow {
		return t.info().Type
	}
	return f.Type
}

// appendAs appends elements as floats of a type.
func appendAs(b []byte, as safetensors.Type, x allreduce.Vector) []byte {
	switch as {
	case safetensors.F16:
		return codec.Half{}.AppendTo(b, x)
	case safetensors.BF16:
		return codec.BF16{}.AppendTo(b, x)
	case safetensors.F64:
		for _, v := range allreduce.Elements[float64](x) {
			b = binary.LittleEndian.AppendUint64(b, math.Float64bits(v))
		}
		return b
	}
	for v := range float32s(x) {
		b = binary.LittleEndian.AppendUint32(b, math.Float32bits(v))
	}
	return b
}

// float32s yields the elements as float32.
func float32s(x allreduce.Vector) iter.Seq[float32] {
	return func(yield func(float32) bool) {
		if x.Type() == allreduce.Float32 {
			for _, v := range allreduce.Elements[float32](x) {
				if !yield(v) {
					return
				}
			}
			return
		}
		for _, v := range allreduce.Elements[float64](x) {
			if !yield(float32(v)) {
				return
			}
		}
	}
}

const (
	scaleSuffix = "_scale"
	groupLen    = 256 // elements of a row that share a scale, as in codec.Int8
)

// quantised returns the scales and the integers of a matrix. Each of the two tensors encodes the matrix
// as it is written, which doubles the work but needs no copy.
func quantised(t Tensor) []safetensors.Part {
	rows := t.Shape[0]
	length := t.Len() / max(rows, 1)
	encode := func(part func(b []byte, n int) []byte) func(io.Writer) error {
		return func(w io.Writer) error {
			var b []byte
			for x := range t.rows(length) {
				b = codec.Int8{}.AppendTo(b[:0], x)
				if _, err := w.Write(part(b, x.Len())); err != nil {
					return err
				}
			}
			return nil
		}
	}
	return []safetensors.Part{{
		Tensor: safetensors.Tensor{Name: t.Name + scaleSuffix, Type: safetensors.F32, Shape: []int{rows, groups(length)}},
		Write:  encode(func(b []byte, n int) []byte { return b[:len(b)-n] }),
	}, {
		Tensor: safetensors.Tensor{Name: t.Name, Type: safetensors.I8, Shape: t.Shape},
		Write:  encode(func(b []byte, n int) []byte { return b[len(b)-n:] }),
	}}
}

func groups(length int) int { return (length + groupLen - 1) / groupLen }

// An int8Reader reads a quantised weight, from its integers and their scales in parallel.
type int8Reader struct {
	integers      io.Reader
	scales        *floats
	length, group int // elements per row, and per scale
	at            int // in the row
	scale         [1]float64
	b             []byte
}

// openQuantised finds and validates the scales of an I8 tensor, and returns a reader of the weight.
func openQuantised(f *safetensors.File, t safetensors.Tensor) (*int8Reader, error) {
	s, ok := f.Tensor(t.Name + scaleSuffix)
	if !ok || t.Len() == 0 {
		return nil, fmt.Errorf("%s: tensor %v has integers and no %q beside it", f.Name(), t, t.Name+scaleSuffix)
	}
	if zero, there := f.Tensor(t.Name + "_zero_point"); there {
		return nil, fmt.Errorf("%s: the integers of tensor %v count from those in %q; only a zero point of 0 is supported", f.Name(), t, zero.Name)
	}
	rows := append(t.Shape, 1)[0]
	if s.Len() == 1 { // one scale for the whole tensor
		rows = 1
	}
	length, per := t.Len()/rows, s.Len()/rows
	group := groupLen
	if per > 0 && per != groups(length) {
		group = length / per // another program's group size
	}
	if per == 0 || s.Len() != rows*per || group == 0 || (length+group-1)/group != per {
		return nil, fmt.Errorf("%s: tensor %v does not have the scales of %v", f.Name(), s, t)
	}
	integers, err := f.Reader(t.Name)
	if err != nil {
		return nil, err
	}
	scales, err := openFloats(f, s.Name)
	return &int8Reader{integers: integers, scales: scales, length: length, group: group}, err
}

func (s *int8Reader) read(x []float64) error {
	s.b = slices.Grow(s.b[:0], len(x))[:len(x)]
	if _, err := io.ReadFull(s.integers, s.b); err != nil {
		return err
	}
	for i, q := range s.b {
		if s.at%s.group == 0 {
			if err := s.scales.read(s.scale[:]); err != nil {
				return err
			}
		}
		if s.at++; s.at == s.length {
			s.at = 0
		}
		x[i] = float64(float32(int8(q)) * float32(s.scale[0]))
	}
	return nil
}

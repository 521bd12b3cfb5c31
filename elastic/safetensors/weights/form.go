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
	// By default each weight keeps the type that it has in memory.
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
				return f, fmt.Errorf("%q: %q is not a valid fraction of weights to keep, expected more than 0 and at most 1", s, part)
			}
			continue
		}
		f.Type = safetensors.Type(strings.ToUpper(word))
		if !slices.Contains(formTypes, f.Type) {
			return f, fmt.Errorf("%q: %q is not a storage format for weights, expected f32, f16, bf16, i8, or keep= followed by the fraction to keep", s, word)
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
		return fmt.Errorf("weights: invalid Form: the type is %q, expected one of %v", f.Type, formTypes)
	case !(f.Keep >= 0 && f.Keep <= 1):
		return fmt.Errorf("weights: invalid Form: the fraction of weights to keep is %v, expected more than 0 and at most 1", f.Keep)
	case f.Keep > 0 && f.Type == safetensors.I8:
		return fmt.Errorf("weights: invalid Form: quantisation (I8) and pruning (Keep) cannot be combined")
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

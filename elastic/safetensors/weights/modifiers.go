package weights

import (
	"fmt"
	"math"
	"slices"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A modifier is a kind of tensor that other programs store beside integers and their scales, and that changes what
// the integers mean. None is applied, so a weight is read only if its modifiers have no effect.
type modifier struct {
	suffix string // follows the name of the integers
	what   string

	// vague is set if another weight may well have this name. The tensor then counts only in the shape of the scales.
	vague bool

	// neutral reports whether values leave the weight as it is. If it is nil, none do.
	neutral func(values, scales []float64, l layout) bool

	// doubtful is set if even neutral values allow another reading.
	doubtful bool
}

var modifiers = []modifier{
	{suffix: "_g_idx", what: "the groups of its columns", neutral: groupsInOrder},
	{suffix: "_scale_inv", what: "inverse scales", neutral: reciprocal, doubtful: true},
	{suffix: "_global_scale", what: "further scales", neutral: allEqual(1)},
	{suffix: "_zero_point", what: "zero points"},
	{suffix: "_zeros", what: "zero points", vague: true, neutral: allEqual(0)},
	{suffix: "_zero", what: "zero points", vague: true, neutral: allEqual(0)},
	{suffix: "_zp", what: "zero points", vague: true, neutral: allEqual(0)},
	{suffix: "_offset", what: "zero points", vague: true, neutral: allEqual(0)},
}

// checkModifiers returns an error if a tensor beside the integers t changes their meaning, and a doubt if one may.
// own has the names of the model's weights, which are not modifiers.
func checkModifiers(f *safetensors.File, t safetensors.Tensor, own map[string]bool) (doubt string, err error) {
	for _, m := range modifiers {
		other, ok := m.find(f, t)
		if !ok || own[other.Name] {
			continue
		}

		if !m.isNeutral(f, t, other) {
			return "", fmt.Errorf("%s: tensor %v has %s in %v, which are not supported for quantized weights: %s", f.Name(), t, m.what, other, useFloats)
		}
		if m.doubtful {
			doubt = fmt.Sprintf("tensor %v is multiplied by %q: if %q is meant instead, the weight is wrong; in that case, %s",
				t, t.Name+scaleSuffix, other.Name, useFloats)
		}
	}
	return doubt, nil
}

// find returns the tensor of this kind beside t.
func (m modifier) find(f *safetensors.File, t safetensors.Tensor) (_ safetensors.Tensor, ok bool) {
	other, ok := f.Tensor(t.Name + m.suffix)
	if !ok || !m.vague {
		return other, ok
	}

	scales, _ := f.Tensor(t.Name + scaleSuffix)
	return other, slices.Equal(other.Shape, scales.Shape)
}

// isNeutral reports whether other is known to have no effect on the integers t.
func (m modifier) isNeutral(f *safetensors.File, t, other safetensors.Tensor) bool {
	s, ok := f.Tensor(t.Name + scaleSuffix)
	if !ok || m.neutral == nil || t.Len() == 0 {
		return false
	}
	l, ok := layoutOf(t, s)
	if !ok {
		return false
	}

	values, err := readNumbers(f, other)
	if err != nil {
		return false
	}
	scales, err := readNumbers(f, s)
	return err == nil && m.neutral(values, scales, l)
}

func allEqual(want float64) func(values, scales []float64, l layout) bool {
	return func(values, _ []float64, _ layout) bool {
		return !slices.ContainsFunc(values, func(v float64) bool { return v != want })
	}
}

// groupsInOrder reports whether each column is in the group that the layout gives it. An index that is -1 throughout
// has not been filled in.
func groupsInOrder(index, _ []float64, l layout) bool {
	if allEqual(-1)(index, nil, l) {
		return true
	}
	for column, group := range index {
		if group != float64(column/l.group) {
			return false
		}
	}
	return true
}

// reciprocal reports whether inverse is 1/scales, within the precision of BF16.
func reciprocal(inverse, scales []float64, _ layout) bool {
	return slices.EqualFunc(inverse, scales, func(a, b float64) bool { return math.Abs(a*b-1) <= 0x1p-7 })
}

// readNumbers reads a whole tensor of integers or floats.
func readNumbers(f *safetensors.File, t safetensors.Tensor) ([]float64, error) {
	if read, ok := integerReaders[t.Type]; ok {
		return read(f, t.Name)
	}

	r, err := openFloats(f, t.Name)
	if err != nil {
		return nil, err
	}
	x := make([]float64, t.Len())
	return x, r.read(x)
}

var integerReaders = map[safetensors.Type]func(*safetensors.File, string) ([]float64, error){
	safetensors.I8: readIntegers[int8], safetensors.U8: readIntegers[uint8],
	safetensors.I16: readIntegers[int16], safetensors.U16: readIntegers[uint16],
	safetensors.I32: readIntegers[int32], safetensors.U32: readIntegers[uint32],
	safetensors.I64: readIntegers[int64], safetensors.U64: readIntegers[uint64],
}

func readIntegers[T int8 | uint8 | int16 | uint16 | int32 | uint32 | int64 | uint64](f *safetensors.File, name string) ([]float64, error) {
	integers, err := safetensors.Elements[T](f, name)
	x := make([]float64, len(integers))
	for i, n := range integers {
		x[i] = float64(n)
	}
	return x, err
}

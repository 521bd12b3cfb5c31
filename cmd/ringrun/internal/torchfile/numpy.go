package torchfile

import (
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strconv"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/torchfile/strided"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

var numpyKinds = map[byte]string{'f': "float", 'i': "int", 'u': "uint", 'c': "complex"}

// numpyType decodes a numpy.dtype of numbers, whose first argument is a kind and a size, such as "f4".
func numpyType(value any) (dtype, bool) {
	code, _ := at(objectOf(value).args, 0).(string)
	if code == "b1" {
		return dtypeNamed("bool")
	}
	if len(code) != 2 && len(code) != 3 {
		return dtype{}, false
	}
	size, _ := strconv.Atoi(code[1:]) // no type has the size 0
	return dtypeNamed(numpyKinds[code[0]] + strconv.Itoa(8*size))
}

// numpyArray returns nil and no error unless o is an array of numbers. Other arrays are walked like any object.
func numpyArray(o *object) (*tensor, error) {
	var content, elementType, dimensions, axisOrder any
	var isColumnMajor bool
	switch o.className() {
	case "numpy.core.multiarray._reconstruct":
		state := itemsOf(o.state)
		if len(state) != 5 { // a subclass has added to it
			return nil, nil
		}
		dimensions, elementType, content = state[1], state[2], state[4]
		isColumnMajor = state[3] == true
	case "numpy.core.numeric._frombuffer": // protocol 5
		content, elementType, dimensions = at(o.args, 0), at(o.args, 1), at(o.args, 2)
		isColumnMajor = at(o.args, 3) == "F"
		axisOrder = at(o.args, 4)
	default:
		return nil, nil
	}

	stored, hasBytes := content.(blob)
	dtype, hasNumbers := numpyType(elementType)
	shape, hasShape := dimensionsOf(dimensions)
	if !hasBytes || !hasNumbers || !hasShape {
		return nil, nil
	}

	t := &tensor{storage: stored.storage(dtype), shape: shape, strides: strided.RowMajor(shape)}
	if isColumnMajor {
		t.strides = strided.ColumnMajor(shape)
	}
	if axisOrder != nil && !t.transpose(axisOrder) {
		return nil, errors.New("the order of its axes is invalid: the file is damaged")
	}
	if byteOrder := at(itemsOf(objectOf(elementType).state), 1); byteOrder == ">" {
		t.convert = dtype.swapBytes
	}
	return t, t.validate()
}

// transpose reorders the dimensions, and reports whether the order is valid.
func (t *tensor) transpose(axisOrder any) bool {
	axes, ok := dimensionsOf(axisOrder)
	if !ok || len(axes) != len(t.shape) {
		return false
	}

	shape, strides := slices.Clone(t.shape), slices.Clone(t.strides)
	for from := range shape {
		to := slices.Index(axes, from)
		if to < 0 {
			return false
		}
		t.shape[to], t.strides[to] = shape[from], strides[from]
	}
	return true
}

func (t dtype) swapBytes(buffer, element []byte) []byte {
	buffer = append(buffer, element...)
	for number := range slices.Chunk(buffer, t.number.Size) {
		slices.Reverse(number)
	}
	return buffer
}

// numpyScalar returns a number of NumPy as the same number of Python would be unpickled.
func numpyScalar(o *object) (any, bool) {
	if o.className() != "numpy.core.multiarray.scalar" {
		return nil, false
	}
	t, isNumber := numpyType(at(o.args, 0))
	stored, _ := at(o.args, 1).(blob)
	if !isNumber || int64(len(stored)) != t.size() {
		return nil, false
	}

	if t.isComplex {
		parts := []any{numberOf(t.number.Name, stored[:t.number.Size]), numberOf(t.number.Name, stored[t.number.Size:])}
		return &object{class: global("builtins.complex"), args: parts}, true
	}
	return numberOf(t.number.Name, stored), true
}

func numberOf(t safetensors.Type, stored blob) any {
	switch t {
	case safetensors.Bool:
		return stored[0] != 0
	case safetensors.F64:
		return math.Float64frombits(binary.LittleEndian.Uint64([]byte(stored)))
	case safetensors.F32:
		return float64(math.Float32frombits(binary.LittleEndian.Uint32([]byte(stored))))
	case safetensors.F16:
		return float64(allreduce.F16(binary.LittleEndian.Uint16([]byte(stored))).Float32())
	}
	isSigned := t[0] == 'I'
	return integerOf(string(stored), isSigned)
}

package protocol

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/tidwall/gjson"
)

const (
	// ElementBytes is the size of an FP32 element.
	ElementBytes = 4

	// MaxElements limits a tensor, so that its size in bytes fits in an int on all platforms.
	MaxElements = math.MaxInt32 / ElementBytes
)

// A Tensor is the metadata of an input or output.
type Tensor struct {
	Name     string `json:"name"`
	Datatype string `json:"datatype"`
	Shape    []int  `json:"shape"`
}

// NewTensor describes a tensor with any number of rows of the given shape.
func NewTensor(name string, rowShape ...int) Tensor {
	return Tensor{name, "FP32", append([]int{-1}, rowShape...)}
}

// Width returns the number of elements in a row.
func (t Tensor) Width() int {
	width := 1
	for _, n := range t.Shape[1:] {
		width *= n
	}
	return width
}

// String returns the name and shape.
func (t Tensor) String() string { return fmt.Sprintf("%q %v", t.Name, t.Shape) }

// IndexNonFinite returns the index of the first NaN or infinity in x, or -1.
func IndexNonFinite(x []float32) int {
	const exponent = 0xff << 23
	return slices.IndexFunc(x, func(v float32) bool { return math.Float32bits(v)&exponent == exponent })
}

// decode returns the elements of an input, given the members of its JSON object. It takes binary data from unread.
func (t Tensor) decode(fields map[string]gjson.Result, unread *bytes.Buffer) ([]float32, error) {
	if datatype := fields["datatype"].Str; datatype != t.Datatype {
		return nil, fmt.Errorf("the datatype is %.40q, expected %q", datatype, t.Datatype)
	}
	shape, err := t.decodeShape(fields["shape"])
	if err != nil {
		return nil, err
	}

	count := shape[0] * t.Width()
	data := fields["data"]
	size := fields["parameters"].Get("binary_data_size")
	switch {
	case data.Exists() == size.Exists():
		return nil, errors.New(`expected either "data" or the parameter "binary_data_size"`)
	case data.Exists():
		return decodeJSON(data.Raw, shape, count)
	}
	return decodeBinary(unread, size, count)
}

// decodeShape parses the shape of an input, and checks it against t.
func (t Tensor) decodeShape(list gjson.Result) ([]int, error) {
	mismatch := func() error {
		return fmt.Errorf("the shape is %.60q, expected %v with the number of rows in place of -1", list.Raw, t.Shape)
	}

	var shape []int
	for _, item := range list.ForEach {
		n, err := strconv.Atoi(item.Raw)
		if err != nil || n < 1 || len(shape) == len(t.Shape) {
			return nil, mismatch()
		}
		shape = append(shape, n)
	}

	if !list.IsArray() || len(shape) == 0 || !slices.Equal(shape[1:], t.Shape[1:]) {
		return nil, mismatch()
	}
	if shape[0] > MaxElements/t.Width() {
		return nil, fmt.Errorf("the shape %v has more than %d elements", shape, MaxElements)
	}
	return shape, nil
}

// decodeBinary takes count elements from unread. size is the number of bytes that the request states.
func decodeBinary(unread *bytes.Buffer, size gjson.Result, count int) ([]float32, error) {
	needed := count * ElementBytes
	if size.Num != float64(needed) {
		return nil, fmt.Errorf(`"binary_data_size" is %.40s, but the shape requires %d bytes`, size.Raw, needed)
	}
	data := unread.Next(needed)
	if len(data) < needed {
		return nil, fmt.Errorf("the body has only %d of the %d bytes of binary data", len(data), needed)
	}

	elements := make([]float32, count)
	for i := range elements {
		elements[i] = math.Float32frombits(binary.LittleEndian.Uint32(data[i*ElementBytes:]))
	}

	if i := IndexNonFinite(elements); i >= 0 {
		return nil, fmt.Errorf("element %d is %v, which is not a finite FP32 number", i, elements[i])
	}
	return elements, nil
}

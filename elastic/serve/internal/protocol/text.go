package protocol

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/tidwall/gjson"
)

// A TextInput lets a request give the first input as rows of a table, with the datatype BYTES.
type TextInput struct {
	// Columns is the number of texts in a row.
	Columns int

	// MaxRows limits a request, since a short text may become many numbers.
	MaxRows int

	// Encode converts the texts of all rows to the elements of the input.
	Encode func(texts []string) ([]float32, error)
}

// decode is like Tensor.decode.
func (t *TextInput) decode(fields map[string]gjson.Result, unread *bytes.Buffer) ([]float32, error) {
	shape, err := NewTensor("", t.Columns).decodeShape(fields["shape"])
	if err != nil {
		return nil, err
	}
	if shape[0] > t.MaxRows {
		return nil, fmt.Errorf("it has %d rows: send at most %d", shape[0], t.MaxRows)
	}

	var texts []string
	data := fields["data"]
	size := fields["parameters"].Get("binary_data_size")
	switch {
	case data.IsArray() && !size.Exists():
		texts, err = jsonTexts(data, t.Columns)
	case size.Exists() && !data.Exists():
		texts, err = binaryTexts(unread, size)
	default:
		err = errors.New(`expected either an array "data" or the parameter "binary_data_size"`)
	}
	if err != nil {
		return nil, err
	}

	if len(texts) != shape[0]*t.Columns {
		return nil, fmt.Errorf("it has %d elements, but the shape %v requires %d", len(texts), shape, shape[0]*t.Columns)
	}
	return t.Encode(texts)
}

// jsonTexts returns the elements of a flat array, or of an array of rows.
func jsonTexts(data gjson.Result, columns int) (texts []string, err error) {
	for _, item := range data.ForEach {
		if !item.IsArray() {
			texts = append(texts, textOf(item))
			continue
		}

		start := len(texts)
		for _, field := range item.ForEach {
			texts = append(texts, textOf(field))
		}
		if start%columns != 0 || len(texts)-start != columns {
			return nil, fmt.Errorf("row %d does not have %d elements", start/columns+1, columns)
		}
	}
	return texts, nil
}

// textOf returns a string, "" for null, or any other value as it is written.
func textOf(value gjson.Result) string {
	if value.Type == gjson.String || value.Type == gjson.Null {
		return value.Str
	}
	return value.Raw
}

// binaryTexts takes size bytes from unread. Each text in them follows its length, a little-endian uint32.
func binaryTexts(unread *bytes.Buffer, size gjson.Result) (texts []string, err error) {
	if size.Num < 0 || size.Num > float64(unread.Len()) {
		return nil, fmt.Errorf(`"binary_data_size" is %.40s, but the body has %d bytes of binary data`, size.Raw, unread.Len())
	}

	const prefix = 4
	data := unread.Next(int(size.Num))
	for len(data) > 0 {
		if len(data) < prefix || int64(binary.LittleEndian.Uint32(data)) > int64(len(data)-prefix) {
			return nil, fmt.Errorf("the binary data ends within element %d", len(texts))
		}
		end := prefix + int(binary.LittleEndian.Uint32(data))
		texts = append(texts, string(data[prefix:end]))
		data = data[end:]
	}
	return texts, nil
}

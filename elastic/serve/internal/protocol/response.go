package protocol

import (
	"encoding/binary"
	"math"
	"strconv"

	"github.com/tidwall/gjson"
)

// Encode returns the body of the response to r, and the length of the JSON object at its start.
// outputs has the elements of all outputs of s, which must be finite.
//
// It avoids encoding/json, whose reflection is slow after a forward pass has emptied the CPU's caches.
func (s Signature) Encode(r *Request, model, version string, outputs [][]float32) (body []byte, jsonLength int) {
	body = make([]byte, 0, 512)
	body = appendString(body, `{"model_name":`, model)
	body = appendString(body, `,"model_version":`, version)
	if r.ID != "" {
		body = appendString(body, `,"id":`, r.ID)
	}

	body = append(body, `,"outputs":[`...)
	for i, o := range r.Outputs {
		if i > 0 {
			body = append(body, ',')
		}
		body = s.Outputs[o.Index].appendOutput(body, outputs[o.Index], o.Binary)
	}
	body = append(body, "]}"...)

	jsonLength = len(body)
	for _, o := range r.Outputs {
		if o.Binary {
			body = AppendBinary(body, outputs[o.Index])
		}
	}
	return body, jsonLength
}

// appendOutput appends the JSON object of an output: with its elements, or with only their size if they are binary.
func (t Tensor) appendOutput(b []byte, elements []float32, isBinary bool) []byte {
	b = appendString(b, `{"name":`, t.Name)
	b = appendString(b, `,"datatype":`, t.Datatype)
	b = appendInt(b, `,"shape":[`, len(elements)/t.Width())
	for _, n := range t.Shape[1:] {
		b = appendInt(b, ",", n)
	}

	if isBinary {
		b = appendInt(b, `],"parameters":{"binary_data_size":`, len(elements)*ElementBytes)
		return append(b, "}}"...)
	}

	b = append(b, `],"data":[`...)
	for i, v := range elements {
		if i > 0 {
			b = append(b, ',')
		}
		b = strconv.AppendFloat(b, float64(v), 'g', -1, 32)
	}
	return append(b, "]}"...)
}

func appendString(b []byte, prefix, value string) []byte {
	return gjson.AppendJSONString(append(b, prefix...), value)
}

func appendInt(b []byte, prefix string, value int) []byte {
	return strconv.AppendInt(append(b, prefix...), int64(value), 10)
}

// AppendBinary appends the binary encoding of the elements to b.
func AppendBinary(b []byte, elements []float32) []byte {
	for _, v := range elements {
		b = binary.LittleEndian.AppendUint32(b, math.Float32bits(v))
	}
	return b
}

package protocol

import (
	"encoding/binary"
	"encoding/json"
	"math"
)

type response struct {
	ModelName    string           `json:"model_name"`
	ModelVersion string           `json:"model_version"`
	ID           string           `json:"id,omitempty"`
	Outputs      []responseOutput `json:"outputs"`
}

type responseOutput struct {
	Tensor
	Parameters struct {
		BinaryDataSize int `json:"binary_data_size"`
	} `json:"parameters,omitzero"`
	Data []float32 `json:"data,omitempty"`
}

// Encode returns the body of the response to r, and the length of the JSON object at its start.
// outputs has the elements of all outputs of s.
func (s Signature) Encode(r *Request, model, version string, outputs [][]float32) (body []byte, jsonLength int, err error) {
	object := response{ModelName: model, ModelVersion: version, ID: r.ID}
	var data []byte
	for _, selected := range r.Outputs {
		output := responseOutput{Tensor: s.Outputs[selected.Index]}
		output.Shape = append([]int{r.Rows}, output.Shape[1:]...)

		elements := outputs[selected.Index]
		if selected.Binary {
			output.Parameters.BinaryDataSize = len(elements) * ElementBytes
			data = AppendBinary(data, elements)
		} else {
			output.Data = elements
		}
		object.Outputs = append(object.Outputs, output)
	}

	text, err := json.Marshal(object)
	return append(text, data...), len(text), err
}

// AppendBinary appends the binary encoding of the elements to b.
func AppendBinary(b []byte, elements []float32) []byte {
	for _, v := range elements {
		b = binary.LittleEndian.AppendUint32(b, math.Float32bits(v))
	}
	return b
}

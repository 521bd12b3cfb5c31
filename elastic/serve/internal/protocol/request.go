// Package protocol decodes the inference requests and encodes the responses of the Open Inference Protocol (KServe v2),
// with Triton's extension for binary tensor data. All tensors are FP32, except for a [TextInput], and their first
// dimension counts rows.
//
// A body is a JSON object. If it has binary tensors, they follow in the order in which the object lists them:
//
//	| JSON object | little-endian elements of one tensor | of the next | …
//	  ^ its length is in the HTTP header Inference-Header-Content-Length
package protocol

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/tidwall/gjson"
)

// LengthHeader is the HTTP header with the length of the JSON object in a body that has binary tensors.
const LengthHeader = "Inference-Header-Content-Length"

// A Signature lists the inputs and outputs of a model.
type Signature struct {
	Inputs  []Tensor `json:"inputs"`
	Outputs []Tensor `json:"outputs"`

	// Text, if not nil, is another form of the first input.
	Text *TextInput `json:"-"`
}

// String lists the tensors.
func (s Signature) String() string { return fmt.Sprintf("{Inputs:%v Outputs:%v}", s.Inputs, s.Outputs) }

// A Request is an inference request that matches a Signature.
type Request struct {
	ID   string
	Rows int

	// Inputs has the elements of each input, in the order of the signature. All are finite.
	Inputs [][]float32

	// FromText is set if the first input is a result of TextInput.Encode.
	FromText bool

	// Outputs lists the outputs to return, in the order of the response.
	Outputs []Output
}

// An Output selects an output of the signature, and its encoding.
type Output struct {
	Index  int
	Binary bool
}

// Decode parses a request and checks it against s. jsonLength is the value of LengthHeader, or empty.
// The memory that Decode allocates is proportional to len(body), whatever shapes the request claims.
// Encoded text is limited by TextInput.MaxRows instead.
func (s Signature) Decode(body []byte, jsonLength string) (*Request, error) {
	text, binary, err := split(body, jsonLength)
	if err != nil {
		return nil, err
	}
	if err := checkSyntax(text); err != nil {
		return nil, err
	}
	fields := members(gjson.ParseBytes(text), "id", "parameters", "inputs", "outputs")

	id := fields["id"]
	if id.Exists() && id.Type != gjson.String {
		return nil, errors.New(`"id" must be a string`)
	}

	r := &Request{ID: id.Str}
	if r.Outputs, err = s.selectOutputs(fields["outputs"], fields["parameters"]); err != nil {
		return nil, err
	}
	if err := s.decodeInputs(r, fields["inputs"], binary); err != nil {
		return nil, err
	}
	return r, nil
}

// split divides a body into its JSON object and its binary data.
func split(body []byte, jsonLength string) (text, binary []byte, err error) {
	if jsonLength == "" {
		return body, nil, nil
	}

	n, err := strconv.Atoi(jsonLength)
	if err != nil || n < 1 || n > len(body) {
		return nil, nil, fmt.Errorf("%s is %.40q, expected the length of the JSON object in a body of %d bytes", LengthHeader, jsonLength, len(body))
	}
	return body[:n], body[n:], nil
}

// checkSyntax returns an error unless text is valid JSON.
func checkSyntax(text []byte) error {
	// gjson validates faster than encoding/json, but does not limit its recursion or describe errors.
	const safeDepth = 1000
	brackets := bytes.Count(text, []byte("[")) + bytes.Count(text, []byte("{"))
	if brackets <= safeDepth && gjson.ValidBytes(text) {
		return nil
	}

	if err := json.Unmarshal(text, new(json.RawMessage)); err != nil {
		return fmt.Errorf("the request is not valid JSON: %w", err)
	}
	return nil
}

// members finds the named members of an object in one scan. A member that is null counts as absent.
func members(object gjson.Result, names ...string) map[string]gjson.Result {
	found := make(map[string]gjson.Result, len(names))
	for key, value := range object.ForEach {
		if value.Type != gjson.Null && slices.Contains(names, key.Str) {
			found[key.Str] = value
		}
	}
	return found
}

// selectOutputs returns the outputs that a request lists, or all outputs if it lists none.
func (s Signature) selectOutputs(list, parameters gjson.Result) ([]Output, error) {
	allBinary, err := boolParameter(parameters, "binary_data_output", false)
	if err != nil {
		return nil, err
	}
	if list.Exists() && !list.IsArray() {
		return nil, errors.New(`"outputs" must be an array`)
	}

	var selected []Output
	for _, item := range list.ForEach {
		output, err := s.selectOutput(item, allBinary)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(selected, func(o Output) bool { return o.Index == output.Index }) {
			return nil, fmt.Errorf("output %q is requested twice", s.Outputs[output.Index].Name)
		}
		selected = append(selected, output)
	}

	if selected == nil {
		for i := range s.Outputs {
			selected = append(selected, Output{i, allBinary})
		}
	}
	return selected, nil
}

func (s Signature) selectOutput(item gjson.Result, allBinary bool) (Output, error) {
	index, err := find(s.Outputs, "output", item.Get("name").Str)
	if err != nil {
		return Output{}, err
	}

	// These extensions change the meaning of the response, so they cannot be ignored.
	parameters := item.Get("parameters")
	for _, name := range []string{"classification", "shared_memory_region"} {
		if parameters.Get(name).Exists() {
			return Output{}, fmt.Errorf("output %q: the parameter %q is not supported", s.Outputs[index].Name, name)
		}
	}

	binary, err := boolParameter(parameters, "binary_data", allBinary)
	return Output{index, binary}, err
}

func boolParameter(parameters gjson.Result, name string, ifAbsent bool) (bool, error) {
	value := parameters.Get(name)
	switch {
	case value.Type == gjson.Null:
		return ifAbsent, nil
	case !value.IsBool():
		return false, fmt.Errorf("the parameter %q must be true or false", name)
	}
	return value.Bool(), nil
}

// find returns the index of the named tensor. kind is "input" or "output".
func find(tensors []Tensor, kind, name string) (int, error) {
	i := slices.IndexFunc(tensors, func(t Tensor) bool { return t.Name == name })
	if i < 0 {
		return 0, fmt.Errorf("the model has no %s %.40q, only %v", kind, name, tensors)
	}
	return i, nil
}

// decodeInputs sets r.Rows and r.Inputs.
func (s Signature) decodeInputs(r *Request, list gjson.Result, binary []byte) error {
	if !list.IsArray() {
		return errors.New(`the request must be a JSON object with an array "inputs"`)
	}

	r.Inputs = make([][]float32, len(s.Inputs))
	unread := bytes.NewBuffer(binary)
	for _, item := range list.ForEach {
		fields := members(item, "name", "datatype", "shape", "parameters", "data")
		name := fields["name"].Str
		i, err := find(s.Inputs, "input", name)
		if err != nil {
			return err
		}
		if r.Inputs[i] != nil {
			return fmt.Errorf("input %q is given twice", name)
		}

		decode := s.Inputs[i].decode
		if i == 0 && s.Text != nil && fields["datatype"].Str == "BYTES" {
			decode = s.Text.decode
			r.FromText = true
		}
		if r.Inputs[i], err = decode(fields, unread); err != nil {
			return fmt.Errorf("input %q: %w", name, err)
		}
		rows := len(r.Inputs[i]) / s.Inputs[i].Width()
		if r.Rows != 0 && rows != r.Rows {
			return fmt.Errorf("input %q has %d rows, but the input before it has %d", name, rows, r.Rows)
		}
		r.Rows = rows
	}

	for i, t := range s.Inputs {
		if r.Inputs[i] == nil {
			return fmt.Errorf("input %q is missing", t.Name)
		}
	}
	if unread.Len() > 0 {
		return fmt.Errorf("the last %d bytes of the body belong to no input", unread.Len())
	}
	return nil
}

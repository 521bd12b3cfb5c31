package protocol

import (
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"
)

var signature = Signature{
	Inputs:  []Tensor{NewTensor("x", 2), NewTensor("k")},
	Outputs: []Tensor{NewTensor("y"), NewTensor("z")},
}

const valid = `{"id":"a","inputs":[{"name":"k","datatype":"FP32","shape":[2],"data":[5,6]},` +
	`{"name":"x","datatype":"FP32","shape":[2,2],"data":[1,2,3,4]}]}`

// edits are changes of the valid request, each with a part of the error that it causes, if any.
var edits = []struct{ old, new, err string }{
	{"", " \n", ""},
	{"[1,2,3,4]", "[ [1, 2.0] ,\n[3e0, 4] ]", ""},
	{`"id":"a"`, `"id":null,"outputs":null,"parameters":null,"other":{}`, ""},
	{`"id":"a"`, `"outputs":[ ]`, ""},
	{valid, "", "not valid JSON"},
	{valid, "[]", "must be a JSON object"},
	{valid, `{"inputs":[]}`, `"x" is missing`},
	{valid, `{"inputs":[7]}`, "no input"},
	{"]}]}", "]}]} x", "not valid JSON"},
	{`"a"`, "1", "must be a string"},
	{`"x"`, `"w"`, `no input "w"`},
	{`"x"`, `"k"`, "twice"},
	{"FP32", "INT64", `"INT64", expected "FP32"`},
	{"[2,2]", "[4]", "expected [-1 2]"},
	{"[2,2]", "[2,2,1]", "expected [-1 2]"},
	{"[2,2]", "[0,2]", "expected [-1 2]"},
	{"[2,2]", "[-1,2]", "expected [-1 2]"},
	{"[2,2]", "[2.5,2]", "expected [-1 2]"},
	{"[2,2]", "[9223372036854775810,2]", "expected [-1 2]"},
	{"[2,2]", "[2147483647,2]", "more than"},
	{"[2,2]", "[100000000,2]", "length 4 where the shape requires 200000000"},
	{`[2],"data":[5,6]`, `[1],"data":[5]`, "has 2 rows"},
	{"[1,2,3,4]", "null", `either "data"`},
	{"[1,2,3,4]", "[[1],[2,3,4]]", "length 1"},
	{"[1,2,3,4]", "[[1,2],3,4]", "requires an array"},
	{"3,4", "null,4", "element 2 is null"},
	{"3,4", `"3",4`, "not a finite"},
	{"3,4", "NaN,4", "not valid JSON"},
	{"3,4", "1e39,4", "not a finite"},
	{"3,4", "-1e999,4", "not a finite"},
	{`"id":"a"`, `"outputs":[{"name":"w"}]`, `no output "w"`},
	{`"id":"a"`, `"outputs":[{"name":"y"},{"name":"y"}]`, "twice"},
	{`"id":"a"`, `"outputs":[{"name":"y","parameters":{"classification":2}}]`, "not supported"},
	{`"id":"a"`, `"parameters":{"binary_data_output":1}`, "true or false"},
}

func checkDecode(t *testing.T, body []byte, jsonLength, wantErr string) {
	t.Helper()
	r, err := signature.Decode(body, jsonLength)
	switch {
	case wantErr != "":
		if err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%.200q: error %v, want %q", body, err, wantErr)
		}
	case err != nil || r.Rows != 2 || fmt.Sprint(r.Inputs) != "[[1 2 3 4] [5 6]]" || len(r.Outputs) != 2:
		t.Errorf("%q: %+v, error %v", body, r, err)
	}
}

func TestDecodeJSON(t *testing.T) {
	for _, e := range edits {
		checkDecode(t, []byte(strings.Replace(valid, e.old, e.new, 1)), "", e.err)
	}
	checkDecode(t, []byte(strings.Repeat("[", 8<<20)), "", "max depth")
}

var validBinary = strings.NewReplacer(
	`"data":[5,6]`, `"parameters":{"binary_data_size":8}`,
	`"data":[1,2,3,4]`, `"parameters":{"binary_data_size":16}`).Replace(valid)

func TestDecodeBinary(t *testing.T) {
	length := strconv.Itoa(len(validBinary))
	for want, elements := range map[string][]float32{
		"":                  {5, 6, 1, 2, 3, 4},
		"only 12 of the 16": {5, 6, 1, 2, 3},
		"last 4 bytes":      {5, 6, 1, 2, 3, 4, 0},
		"not a finite":      {5, 6, 1, 2, 3, float32(math.NaN())},
	} {
		checkDecode(t, AppendBinary([]byte(validBinary), elements), length, want)
	}

	checkDecode(t, []byte(strings.Replace(validBinary, ":8", ":4", 1)), length, "requires 8 bytes")
	for _, length := range []string{"0", "-1", "x", "1000"} {
		checkDecode(t, []byte(validBinary), length, LengthHeader)
	}
}

func TestEncodeRequestedOutputs(t *testing.T) {
	options := `{"parameters":{"binary_data_output":true},"outputs":[{"name":"z"},{"name":"y","parameters":{"binary_data":false}}],`
	r, err := signature.Decode([]byte(options+valid[1:]), "")
	if err != nil {
		t.Fatal(err)
	}

	want := `{"model_name":"m","model_version":"v","id":"a","outputs":[` +
		`{"name":"z","datatype":"FP32","shape":[2],"parameters":{"binary_data_size":8}},` +
		`{"name":"y","datatype":"FP32","shape":[2],"data":[0.1,7]}]}`
	body, length := signature.Encode(r, "m", "v", [][]float32{{0.1, 7}, {1, -2}})
	if length != len(want) || string(body) != want+"\x00\x00\x80\x3f\x00\x00\x00\xc0" {
		t.Errorf("%q with %d bytes of JSON", body, length)
	}
}

// FuzzDecode checks that every accepted request is valid JSON, is safe to put into a batch, and gets a valid response.
func FuzzDecode(f *testing.F) {
	for _, e := range edits {
		f.Add(strings.Replace(valid, e.old, e.new, 1), "")
	}
	f.Add(validBinary, strings.Repeat("abcd", 6))

	f.Fuzz(func(t *testing.T, text, binary string) {
		r, err := signature.Decode([]byte(text+binary), strconv.Itoa(len(text)))
		if err != nil {
			return
		}

		if !json.Valid([]byte(text)) || r.Rows < 1 || len(r.Outputs) == 0 {
			t.Fatalf("accepted as %+v", r)
		}
		for i, input := range r.Inputs {
			if len(input) != r.Rows*signature.Inputs[i].Width() || IndexNonFinite(input) >= 0 {
				t.Fatalf("input %d is %v for %d rows", i, input, r.Rows)
			}
		}

		body, length := signature.Encode(r, "m", "v", [][]float32{r.Inputs[1], r.Inputs[1]})
		if !json.Valid(body[:length]) {
			t.Fatalf("the response is %q", body)
		}
	})
}

// FuzzDecodeJSON compares the scanner of arrays with encoding/json.
func FuzzDecodeJSON(f *testing.F) {
	for _, seed := range []string{"[0, 10.0, -0, 1.05, 16777217, 1e-50, 99999999999999999999]", `["]"]`, "[[1],2]", "[{}]", "1"} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, text string) {
		if !json.Valid([]byte(text)) {
			return
		}

		var want []float32
		isNumbers := json.Unmarshal([]byte(text), &want) == nil && !strings.Contains(text, "null")
		got, err := decodeJSON(text, []int{len(want)}, len(want))
		if isNumbers != (err == nil) || (isNumbers && fmt.Sprint(got) != fmt.Sprint(want)) {
			t.Errorf("%v, error %v; want %v", got, err, want)
		}
	})
}

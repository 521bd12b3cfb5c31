package serve_test

import (
	"bytes"
	"fmt"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"

	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/elastic/serve"
)

// load builds a linear model with three features. Package weights also decodes f16, i8 and pruned files.
func load(contents []byte) (serve.Model, error) {
	file, err := safetensors.New(bytes.NewReader(contents), int64(len(contents)), "the model")
	if err != nil {
		return serve.Model{}, err
	}
	w := make([]float32, 3)
	if _, err := weights.ReadFrom(file, []weights.Tensor{weights.Of("w", w, 3)}); err != nil {
		return serve.Model{}, err
	}

	return serve.Model{
		Inputs:  []serve.Tensor{{Name: "features", Shape: []int{3}}},
		Outputs: []serve.Tensor{{Name: "price"}},
		Forward: func(rows int, inputs, outputs [][]float32) error {
			for row := range rows {
				x := inputs[0][3*row:]
				outputs[0][row] = w[0]*x[0] + w[1]*x[1] + w[2]*x[2]
			}
			return nil
		},
	}, nil
}

// A server answers one request. A real program calls Listen and Serve in place of ServeHTTP, as the package comment shows.
func Example() {
	dir, err := os.MkdirTemp("", "serve")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "m.safetensors")
	if err := safetensors.WriteFile(path, nil, safetensors.Of("w", []float32{100, 10, 1})); err != nil {
		log.Fatal(err)
	}

	server, err := serve.New(serve.Config{Name: "prices", Path: path, Load: load})
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()

	body := `{"inputs": [{"name": "features", "datatype": "FP32", "shape": [2, 3], "data": [[1, 2, 3], [4, 5, 6]]}]}`
	response := httptest.NewRecorder()
	server.ServeHTTP(response, httptest.NewRequest("POST", "/v2/models/prices/infer", strings.NewReader(body)))
	fmt.Println(response.Body)
	// Output:
	// {"model_name":"prices","model_version":"ce68f78bad6af638","outputs":[{"name":"price","datatype":"FP32","shape":[2],"data":[123,456]}]}
}

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

const inferPath = "/v2/models/digits/infer"

type inferResponse struct {
	Version string `json:"model_version"`
	Outputs []struct{ Data []float32 }
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// randomModelFile writes an untrained model whose biases are not zero.
func randomModelFile(t *testing.T, sh shape, form string) string {
	t.Helper()
	m, err := newModel(1, sh, 1, false)
	must(t, err)
	for _, p := range m.Params {
		values := p.Value().Data().([]float32)
		for i := range values {
			values[i] += float32(m.rng.NormFloat64() / 30)
		}
	}

	tensors, err := bridge.Weights(m.Params)
	must(t, err)
	parsed, err := weights.ParseForm(form)
	must(t, err)
	opts, _ := matching(sh.layers(), sh.layers())
	path := filepath.Join(t.TempDir(), "m.safetensors")
	must(t, weights.Write(path, tensors, append(opts, weights.In(parsed), weights.Preprocessed(nil))...))
	return path
}

// tableAndRequest returns five digits, with each pixel multiplied by scale and added to offset, as a file and as JSON.
func tableAndRequest(t *testing.T, offset, scale float32) (path, request string) {
	t.Helper()
	var lines []string
	for image := range slices.Chunk(generate(9, 0, 5).pixels, imageBytes) {
		var fields []string
		for _, p := range image {
			fields = append(fields, fmt.Sprint(offset+scale*float32(p)))
		}
		lines = append(lines, strings.Join(fields, ","))
	}

	path = filepath.Join(t.TempDir(), "digits.csv")
	must(t, os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o600))
	return path, `{"inputs":[{"name":"pixels","datatype":"FP32","shape":[5,784],"data":[` + strings.Join(lines, ",") + `]}]}`
}

func TestServeAgreesWithPredict(t *testing.T) {
	t.Parallel()
	mlp := shape{hidden: []int{24, 16}}
	conv := shape{channels: convChannels, hidden: []int{16}}
	for name, path := range map[string]string{
		"linear":            randomModelFile(t, shape{}, "f32"),
		"f16":               randomModelFile(t, mlp, "f16"),
		"i8":                randomModelFile(t, mlp, "i8"),
		"pruned":            randomModelFile(t, mlp, "keep=0.2"),
		"conv in i8":        randomModelFile(t, conv, "i8"),
		"four convolutions": randomModelFile(t, shape{channels: []int{2, 3, 8, 8}}, "bf16"),
		"directory":         filepath.Dir(randomModelFile(t, conv, "keep=0.5")),
		"without a bias":    fileOf(t, partsOf(sineLayers(12, classes), "b", "a")[1:]...),
	} {
		t.Run(name, func(t *testing.T) { compareServeWithPredict(t, path) })
	}
}

func compareServeWithPredict(t *testing.T, path string) {
	m, _ := open(t, path)
	for format, pixels := range map[string]struct{ offset, scale float32 }{"": {0, 1}, "0-1": {0, 1.0 / 255}, "255-0": {255, -1}} {
		args := []string{"-load", path, "-serve", "0", "-max-batch", "4", "-cache", "1MiB"}
		if format != "" {
			args = append(args, "-pixels", format)
		}
		s, err := parseSettings(args, io.Discard)
		must(t, err)
		server, err := s.newServer(io.Discard)
		must(t, err)
		defer server.Close()

		table, request := tableAndRequest(t, pixels.offset, pixels.scale)
		w := httptest.NewRecorder()
		server.ServeHTTP(w, httptest.NewRequest("POST", inferPath, strings.NewReader(request)))
		var response inferResponse
		if err := json.Unmarshal(w.Body.Bytes(), &response); err != nil || w.Code != 200 {
			t.Fatalf("%d %s", w.Code, w.Body)
		}

		images, _, err := readDigits(table, s.table)
		must(t, err)
		must(t, m.classify(images, func(i int, logp []float32) {
			for digit, got := range response.Outputs[0].Data[i*classes:][:classes] {
				if want := math.Exp(float64(logp[digit])); math.Abs(float64(got)-want) > 1e-5 {
					t.Fatalf("%+v, image %d, digit %d: %v, want %v", pixels, i, digit, got, want)
				}
			}
		}))
	}
}

func TestServeRefuses(t *testing.T) {
	infinite := sineLayers(4, classes)
	infinite[0].bias[1] = float32(math.Inf(-1)) // ReLU hides it from the server's test
	for want, args := range map[string][]string{
		"needs an address and a model": {"-serve", "0"},
		"-cache needs -serve":          {"-cache", "1MiB"},
		"-hidden cannot be combined":   {"-serve", "0", "-load", "m", "-hidden", "3"},
		"must be positive":             {"-serve", "0", "-load", "m", "-target", "0"},
		"NaN or infinite":              {"-serve", "0", "-load", fileOf(t, partsOf(infinite, "0", "2")...)},
		"10 outputs":                   {"-serve", "0", "-load", fileOf(t, partsOf(sineLayers(3), "0")...)},
	} {
		if err := run(t.Context(), args, io.Discard, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: error %v, want %q", args, err, want)
		}
	}
}

package main

import (
	"io"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// TestPixelsAreStored checks that the range of -pixels survives quantising, and that the server then accepts no other.
func TestPixelsAreStored(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m.safetensors")
	mnist(t, "-steps", "1", "-hidden", "none", "-pixels", "255-0", "-save", path)
	mnist(t, "-steps", "1", "-load", path, "-form", "i8", "-save", path)

	ask := func(offset, scale float32, status int, args ...string) string {
		t.Helper()
		s, err := parseSettings(append(args, "-load", path, "-serve", "0"), io.Discard)
		must(t, err)
		server, err := s.newServer(io.Discard)
		must(t, err)
		defer server.Close()

		_, request := tableAndRequest(t, offset, scale)
		w := httptest.NewRecorder()
		server.ServeHTTP(w, httptest.NewRequest("POST", inferPath, strings.NewReader(request)))
		if w.Code != status {
			t.Errorf("got %d %s, want %d", w.Code, w.Body, status)
		}
		return w.Body.String()
	}

	want := ask(0, 1, 200, "-pixels", "0-255")
	if got := ask(255, -1, 200); got != want {
		t.Errorf("with the stored range: got %s, want %s", got, want)
	}
	if ask(0, 1, 200) == want {
		t.Error("the inversion depends on the request")
	}
	ask(0, 1.0/255, 400)
	ask(0, 1, 400, "-pixels", "0-1")
}

func TestPixelsOfStandardizedModel(t *testing.T) {
	p := digitPreprocessing("")
	p.Scaling = []weights.Scaling{{Shift: 0.13, Divisor: 0.31}}
	path := filepath.Join(t.TempDir(), "m.safetensors")
	must(t, weights.Write(path, nil, weights.Preprocessed(p)))
	_, err := parseSettings([]string{"-load", path, "-predict", "photo.png"}, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "use -serve") {
		t.Errorf("-predict: error %v, want a refusal", err)
	}

	record, err := p.Record()
	must(t, err)
	served, err := settings{}.servedPreprocessing(map[string]string{weights.PreprocessingKey: record})
	if served == nil || !slices.Equal(served.Scaling, p.Scaling) {
		t.Errorf("-serve: got %+v, error %v; want %+v", served, err, p)
	}
}

func TestPixelsWithoutDeclaration(t *testing.T) {
	dot := func(background, ink float32) []float32 {
		image := slices.Repeat([]float32{background}, imageBytes)
		image[400] = ink
		return image
	}

	for i, x := range [][]float32{dot(0, 1.0000001), dot(0, 255), dot(255, 0), slices.Concat(dot(0, 255), dot(0, 0))} {
		if doubt, err := normalizePixels(x); err != nil || doubt != "" || !slices.Equal(x[:imageBytes], dot(0, 1)) {
			t.Errorf("request %d: background %v, ink %v, error %v", i, x[0], x[400], err)
		}
	}
	for i, x := range [][]float32{dot(0, 1.2), slices.Concat(dot(0, 255), dot(0, 0.8)), slices.Concat(dot(0, 255), dot(255, 0))} {
		if _, err := normalizePixels(x); err == nil || !strings.Contains(err.Error(), "-pixels") {
			t.Errorf("contradictory request %d: error %v", i, err)
		}
	}

	framed := dot(255, 255)
	for row := 1; row < side-1; row++ {
		clear(framed[row*side+1:][:side-2])
	}
	for i, odd := range [][]float32{dot(0, 1), framed} {
		var stderr strings.Builder
		x := slices.Concat(dot(0, 255), odd)
		err := guessPixels(&stderr)([][]float32{x})
		if err != nil || !slices.Equal(x[:imageBytes], dot(0, 1)) || !strings.Contains(stderr.String(), "image 2") {
			t.Errorf("ambiguous request %d: ink %v, error %v, warning %q", i, x[400], err, &stderr)
		}
	}
}

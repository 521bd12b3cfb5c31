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

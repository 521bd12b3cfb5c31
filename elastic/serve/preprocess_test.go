package serve

import (
	"errors"
	"fmt"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/elastic/internal/preprocessing"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/elastic/serve/internal/protocol"
)

func houses() *weights.Preprocessing {
	return &weights.Preprocessing{
		Columns: []weights.Column{
			{Name: "area", Scaling: weights.Scaling{Shift: 10, Divisor: 2}},
			{Name: "heating", Categories: []string{"gas", "oil"}, Optional: true, Fill: "gas"},
		},
		Targets: []weights.Scaling{{}, {}, {Shift: 5, Divisor: 100}},
	}
}

// identityWith configures a model that returns its three inputs, and whose file has the preprocessing p.
func identityWith(t *testing.T, p *weights.Preprocessing, mode PreprocessMode) Config {
	t.Helper()
	path := filepath.Join(t.TempDir(), "m.safetensors")
	must(t, weights.Write(path, nil, weights.Preprocessed(p)))
	load := func([]byte) (Model, error) {
		m, err := loadFactor([]byte("1 3"))
		m.Prepare = nil
		return m, err
	}
	return Config{Name: "m", Path: path, Load: load, Preprocess: mode, CacheBytes: 1 << 20}
}

const rawHouse = `{"inputs":[{"name":"x","datatype":"FP32","shape":[1,3],"data":[14,0,1]}]}`

func TestPreprocessInServer(t *testing.T) {
	s := start(t, identityWith(t, houses(), InServer))
	expect(t, call(s, "GET", "/v2/models/m", ""), 200, `"preprocessing_applied":true`)
	for range 2 { // the second answer comes from the cache
		expect(t, call(s, "POST", inferPath, rawHouse), 200, "[2,0,105]")
	}
	expect(t, call(s, "POST", inferPath, strings.Replace(rawHouse, "14,0", "0,14", 1)), 400, "one-hot")

	for _, tt := range []struct {
		rows   int
		data   string
		status int
		want   string
	}{
		{1, `["14","Oil"]`, 200, "[2,0,105]"},
		{2, `[[16,null],["10","oil"]]`, 200, "[3,1,5,0,0,105]"},
		{1, `["14","coal"]`, 400, "not one of the categories"},
		{1, `["","gas"]`, 400, "column area: a value is required"},
		{1, `["1,5","gas"]`, 400, "plain number"},
		{1, `["inf","gas"]`, 400, "finite"},
		{2, `[[1],["gas",2,"gas"]]`, 400, "row 1"},
		{2, `[1,"gas"]`, 400, "requires 4"},
		{1e7, `[]`, 400, "send at most"},
	} {
		request := fmt.Sprintf(`{"inputs":[{"name":"x","datatype":"BYTES","shape":[%d,2],"data":%s}]}`, tt.rows, tt.data)
		expect(t, call(s, "POST", inferPath, request), tt.status, tt.want)
	}
}

func TestPreprocessBinaryText(t *testing.T) {
	s := start(t, identityWith(t, houses(), InServer))
	send := func(data string) *httptest.ResponseRecorder {
		head := fmt.Sprintf(`{"inputs":[{"name":"x","datatype":"BYTES","shape":[1,2],"parameters":{"binary_data_size":%d}}]}`, len(data))
		r := httptest.NewRequest("POST", inferPath, strings.NewReader(head+data))
		r.Header.Set(protocol.LengthHeader, fmt.Sprint(len(head)))
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		return w
	}

	const data = "\x02\x00\x00\x0014\x03\x00\x00\x00oil"
	expect(t, send(data), 200, "[2,0,105]")
	for n := range len(data) {
		expect(t, send(data[:n]), 400, "element")
	}
}

// TestPreprocessByDefault also checks that the statistics of the training data are published only on request.
func TestPreprocessByDefault(t *testing.T) {
	for mode, want := range map[PreprocessMode]string{0: "[2,0,105]", Elsewhere: "[14,0,1]"} {
		s := start(t, identityWith(t, houses(), mode))
		expect(t, call(s, "POST", inferPath, rawHouse), 200, want)

		metadata := call(s, "GET", "/v2/models/m", "")
		expect(t, metadata, 200, fmt.Sprintf(`"preprocessing_applied":%t`, mode == 0))
		if published := strings.Contains(metadata.Body.String(), "heating"); published != (mode == Elsewhere) {
			t.Errorf("mode %d: published %t", mode, published)
		}
	}
}

// withMetadata replaces the file of c.
func withMetadata(t *testing.T, c Config, metadata map[string]string) Config {
	t.Helper()
	must(t, safetensors.WriteFile(c.Path, metadata))
	return c
}

// TestPreprocessNeverTwice checks that a server whose inputs may be scaled already must choose.
func TestPreprocessNeverTwice(t *testing.T) {
	loading := func(change func(*Model, []byte) error) Config {
		c := identityWith(t, houses(), 0)
		load := c.Load
		c.Load = func(contents []byte) (Model, error) {
			m, err := load(contents)
			return m, errors.Join(err, change(&m, contents))
		}
		return c
	}
	const released = `{"version":1,"columns":[{"name":"area","scaling":{"shift":10,"divisor":2}},{"name":"heating","categories":["gas","oil"]}]}`

	for reason, c := range map[string]Config{
		"Model.Prepare": loading(func(m *Model, _ []byte) error {
			m.Prepare = func([][]float32) error { return nil }
			return nil
		}),
		"PreprocessingOf": loading(func(_ *Model, contents []byte) error {
			_, err := weights.PreprocessingOf(metadataOf(contents))
			return err
		}),
		"0.7.0": withMetadata(t, identityWith(t, nil, 0), map[string]string{weights.PreprocessingKey: released}),
	} {
		if _, err := New(c); err == nil || !strings.Contains(err.Error(), reason) || !strings.Contains(err.Error(), "serve.Elsewhere") {
			t.Errorf("error %v, want %q and the remedy", err, reason)
		}
		for mode, want := range map[PreprocessMode]string{InServer: "[2,0,", Elsewhere: "[14,0,1]"} {
			c.Preprocess = mode
			expect(t, call(start(t, c), "POST", inferPath, rawHouse), 200, want)
		}
	}
}

// TestPreprocessWithoutScaling checks that a preprocessing which changes no number needs no choice.
func TestPreprocessWithoutScaling(t *testing.T) {
	for _, record := range []string{`{"version":1,"shape":[3]}`, `{"version":1,"shape":[5]}`} {
		c := withMetadata(t, identityWith(t, nil, 0), map[string]string{weights.PreprocessingKey: record})
		expect(t, call(start(t, c), "POST", inferPath, rawHouse), 200, "[14,0,1]")
	}
}

func TestMissingScalingIsRefused(t *testing.T) {
	c := withMetadata(t, identityWith(t, nil, 0), map[string]string{preprocessing.MissingKey: "it is private"})
	if _, err := New(c); err == nil || !strings.Contains(err.Error(), "it is private. Set Model.Preprocessing") {
		t.Errorf("error %v, want the reason and the remedy", err)
	}

	elsewhere := c
	elsewhere.Preprocess = Elsewhere
	expect(t, call(start(t, elsewhere), "POST", inferPath, rawHouse), 200, "[14,0,1]")

	c.Load = func([]byte) (Model, error) {
		m, err := loadFactor([]byte("1 3"))
		m.Preprocessing = houses()
		return m, err
	}
	expect(t, call(start(t, c), "POST", inferPath, rawHouse), 200, "[2,0,105]")
}

func TestPreprocessRefusesFiles(t *testing.T) {
	for want, p := range map[string]*weights.Preprocessing{
		"weights.Preprocessed": nil,
		"yields 4 numbers":     {Shape: []int{4}},
		"has 2 targets":        {Shape: []int{3}, Targets: make([]weights.Scaling, 2)},
	} {
		if _, err := New(identityWith(t, p, InServer)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %q", err, want)
		}
	}
}

func TestPreprocessAfterReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := houses()
		s := start(t, identityWith(t, p, InServer))
		replace := func() {
			must(t, weights.Write(s.config.Path, nil, weights.Preprocessed(p)))
			time.Sleep(5 * DefaultPollInterval)
		}

		p.Columns[0].Scaling.Shift = 0
		replace()
		expect(t, call(s, "POST", inferPath, rawHouse), 200, "[7,0,105]")

		p.Columns[1].Categories = []string{"coal", "gas"}
		replace()
		expectMetric(t, s, "load_failures_total", 1)
	})
}

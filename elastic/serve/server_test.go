package serve

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"compress/zlib"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
)

const inferPath = "/v2/models/m/infer"

// Inputs on which the test model misbehaves.
const (
	fails = -1 - iota
	panics
	replacesOutput
	failsPrepare
	takesMinute
)

// loadFactor builds a model that multiplies by a factor. Its file has the factor and the width of a row, as in "2 1".
func loadFactor(contents []byte) (Model, error) {
	if string(contents) == "panic" {
		panic("bad file")
	}
	var factor float32
	var width int
	_, err := fmt.Sscan(string(contents), &factor, &width)

	m := Model{Inputs: []Tensor{{"x", []int{width}}}, Outputs: []Tensor{{"y", []int{width}}}}
	m.Prepare = func(inputs [][]float32) error {
		if inputs[0][0] == failsPrepare {
			return errors.New("out of range")
		}
		return nil
	}
	m.Forward = func(_ int, inputs, outputs [][]float32) error {
		for i, x := range inputs[0] {
			switch x {
			case fails:
				return errors.New("bad input")
			case panics:
				panic("bad input")
			case replacesOutput:
				outputs[0] = inputs[0]
			case takesMinute:
				time.Sleep(time.Minute)
			}
			outputs[0][i] = factor * x
		}
		return nil
	}
	return m, err
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func replaceFile(t *testing.T, path, contents string) {
	t.Helper()
	must(t, os.WriteFile(path+".new", []byte(contents), 0o600))
	must(t, os.Rename(path+".new", path))
}

func versionOf(contents string) string { return fmt.Sprintf("%.8x", sha256.Sum256([]byte(contents))) }

// start returns a server, by default for a model that doubles, and with a target that a busy machine meets.
func start(t *testing.T, c Config) *Server {
	t.Helper()
	c.Name = "m"
	c.Target = cmp.Or(c.Target, time.Hour)
	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	if c.Load == nil {
		c.Load = loadFactor
	}
	if c.Path == "" {
		c.Path = filepath.Join(t.TempDir(), "model")
		replaceFile(t, c.Path, "2 1")
	}

	s, err := New(c)
	must(t, err)
	t.Cleanup(s.Close)
	return s
}

func requestFor(x float32) string {
	return fmt.Sprintf(`{"inputs":[{"name":"x","datatype":"FP32","shape":[1,1],"data":[%v]}]}`, x)
}

func call(s *Server, method, path, body string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest(method, path, strings.NewReader(body)))
	return w
}

func expect(t *testing.T, w *httptest.ResponseRecorder, status int, text string) {
	t.Helper()
	body := w.Body.String()
	if w.Code != status || !strings.Contains(body, text) || (status != 200 && !strings.HasPrefix(body, `{"error":"`)) {
		t.Errorf("got %d %s, want %d with %s", w.Code, body, status, text)
	}
}

func expectMetric(t *testing.T, s *Server, name string, value int) {
	t.Helper()
	expect(t, call(s, "GET", "/metrics", ""), 200, fmt.Sprintf("ringrun_serve_%s{model=\"m\"} %d\n", name, value))
}

func TestRoutes(t *testing.T) {
	s := start(t, Config{})
	expect(t, call(s, "GET", "/v2", ""), 200, `"extensions":["binary_tensor_data"]`)
	expect(t, call(s, "GET", "/v2/health/ready", ""), 200, `"ready":true`)
	for _, model := range []string{"/v2/models/m", "/v2/models/m/versions/" + versionOf("2 1")} {
		expect(t, call(s, "GET", model, ""), 200, `"inputs":[{"name":"x","datatype":"FP32","shape":[-1,1]}]`)
		expect(t, call(s, "GET", model+"/ready", ""), 200, `"ready":true`)
		expect(t, call(s, "POST", model+"/infer", requestFor(3)), 200, `"data":[6]`)
		expect(t, call(s, "GET", model+"/infer", ""), 405, "POST")
	}
	for _, model := range []string{"/v2/models/other", "/v2/models/m/versions/1", "/v1"} {
		expect(t, call(s, "GET", model, ""), 404, "")
		expect(t, call(s, "GET", model+"/ready", ""), 404, "")
		expect(t, call(s, "POST", model+"/infer", requestFor(3)), 404, "")
	}

	s.Drain()
	expect(t, call(s, "GET", "/v2/health/live", ""), 200, `"live":true`)
	expect(t, call(s, "GET", "/v2/health/ready", ""), 503, `"ready":false`)
	expect(t, call(s, "GET", "/v2/models/m/ready", ""), 503, `"ready":false`)
	expect(t, call(s, "POST", inferPath, requestFor(3)), 200, `"data":[6]`)

	s.Close()
	expect(t, call(s, "POST", inferPath, requestFor(3)), 503, "shut down")
}

func TestBadRequestsDoNotHarmTheirBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{})
		for _, tt := range []struct {
			x      float32
			status int
			text   string
		}{
			{takesMinute, 200, "[-10]"},
			{1, 200, "[2]"},
			{fails, 500, "bad input"},
			{panics, 500, "Forward panicked"},
			{2, 200, "[4]"},
			{3e38, 500, "computed +Inf"},
			{replacesOutput, 500, "replaced the slice"},
			{failsPrepare, 400, "out of range"},
		} {
			go func() { expect(t, call(s, "POST", inferPath, requestFor(tt.x)), tt.status, tt.text) }()
			synctest.Wait()
		}

		expectMetric(t, s, "queue_length", 6)
		expect(t, call(s, "POST", inferPath, "{"), 400, "not valid JSON")
		expect(t, call(s, "POST", inferPath, requestFor(4)), 200, "[8]")
	})
}

func TestOverloadIsRefusedBeforeDecoding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{Target: time.Second})
		go call(s, "POST", inferPath, requestFor(takesMinute))
		time.Sleep(time.Second)
		expect(t, call(s, "POST", inferPath, "not JSON"), 503, "overloaded")
		expect(t, call(s, "GET", "/v2/health/ready", ""), 200, "")

		time.Sleep(time.Minute)
		expect(t, call(s, "POST", inferPath, requestFor(1)), 200, "[2]")
	})
}

func TestCompressedBodies(t *testing.T) {
	s := start(t, Config{MaxBodyBytes: 1000})
	for _, tt := range []struct {
		format, header  string
		padding, status int
	}{
		{"gzip", "gzip", 0, 200}, {"zlib", "deflate", 0, 200},
		{"gzip", "gzip", 1e5, 413}, {"zlib", "deflate", 1e5, 413},
		{"zlib", "gzip", 0, 400}, {"gzip", "br", 0, 415},
	} {
		var body bytes.Buffer
		compressor := map[string]io.WriteCloser{"gzip": gzip.NewWriter(&body), "zlib": zlib.NewWriter(&body)}[tt.format]
		fmt.Fprint(compressor, requestFor(1), strings.Repeat(" ", tt.padding))
		must(t, compressor.Close())

		r := httptest.NewRequest("POST", inferPath, &body)
		r.Header.Set("Content-Encoding", tt.header)
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		expect(t, w, tt.status, "")
	}
}

func TestMemoryLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{MaxBodyBytes: 1000})
		manyRows := strings.NewReplacer("[1,1]", "[251,1]", "[7]", "[0"+strings.Repeat(",0", 250)+"]").Replace(requestFor(7))
		expect(t, call(s, "POST", inferPath, manyRows), 413, "at most 250 rows")

		for range maxBodies {
			go call(s, "POST", inferPath, fmt.Sprintf("%1000s", requestFor(takesMinute)))
		}
		synctest.Wait()
		expect(t, call(s, "POST", inferPath, requestFor(1)), 503, "too many large requests")

		s.Close()
		synctest.Wait()
		if n := s.bodyBytes.Load(); n != 0 {
			t.Errorf("%d bytes of bodies were not released", n)
		}
	})
}

func TestCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{CacheBytes: 600}) // two entries
		for _, x := range []float32{1, 2, 1, 3, 1, 2} {
			expect(t, call(s, "POST", inferPath, requestFor(x)), 200, fmt.Sprintf("[%v]", 2*x))
		}
		expectMetric(t, s, "cache_hits_total", 2)
		expectMetric(t, s, "batch_rows_sum", 4)

		replaceFile(t, s.config.Path, "5 1")
		awaitPolls()
		expect(t, call(s, "POST", inferPath, requestFor(1)), 200, "[5]")
	})
}

func TestMetricsAreDocumented(t *testing.T) {
	metrics := call(start(t, Config{}), "GET", "/metrics", "").Body.String()
	if problems, err := promlint.New(strings.NewReader(metrics)).Lint(); err != nil || len(problems) > 0 {
		t.Errorf("%v, error %v", problems, err)
	}

	page, err := os.ReadFile("doc.go")
	must(t, err)
	for _, m := range regexp.MustCompile(`TYPE (ringrun_\w+)`).FindAllStringSubmatch(metrics, -1) {
		if !strings.Contains(string(page), m[1]+" ") {
			t.Errorf("doc.go lacks %s", m[1])
		}
	}
}

func TestNewRefuses(t *testing.T) {
	path := filepath.Join(t.TempDir(), "model")
	replaceFile(t, path, "2 -1")
	for want, c := range map[string]Config{
		"Config.Name":      {Name: "a/b", Path: path, Load: loadFactor},
		"required":         {Name: "m", Path: path},
		"negative":         {Name: "m", Path: path, Load: loadFactor, MaxBatch: -1},
		"model.absent":     {Name: "m", Path: path + ".absent", Load: loadFactor},
		"shape of one row": {Name: "m", Path: path, Load: loadFactor},
	} {
		if _, err := New(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %q", err, want)
		}
	}
}

func TestImportsNothingOfTheRing(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", ".").Output()
	must(t, err)

	allowed := regexp.MustCompile(`^(elastic/serve(/.*)?|elastic/safetensors|elastic/internal/preprocessing|membership/input)$`)
	for path := range strings.FieldsSeq(string(out)) {
		if name, ours := strings.CutPrefix(path, "github.com/ringrun/ringrun/"); ours && !allowed.MatchString(name) {
			t.Errorf("the package depends on %s", name)
		}
	}
}

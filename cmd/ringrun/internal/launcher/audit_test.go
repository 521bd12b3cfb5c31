package launcher

import (
	"bytes"
	"compress/gzip"
	"io"
	"math"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
	"github.com/ringrun/ringrun/elastic"
)

const (
	firstView = `{"kind":"view","run":"a","epoch":1,"step":0,"samples":{"Count":40,"Batch":8,"Shard":8,"Seed":1},"peers":["a"]}` + "\n"
	firstStep = `{"kind":"step","run":"a","epoch":1,"step":1,"took":[{"peer":"a","positions":[[0,7]]}]}` + "\n"
	tornStep  = `{"kind":"step","run":"a","ep`
)

func TestReplayReadsGoodLines(t *testing.T) {
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	z.Write([]byte(firstView + firstStep))
	z.Close()
	for _, tt := range []struct{ name, text, torn string }{
		{"whole", firstView + firstStep, ""},
		{"gzipped", packed.String(), ""},
		{"gzipped and cut", packed.String()[:packed.Len()-4], "cut off after line 2"},
		{"torn", firstView + firstStep + tornStep, "line 3 of"},
		{"torn by a power failure", firstView + firstStep + tornStep + "\x00\x00", "line 3 of"},
	} {
		o, err := readOptions(t, "program: true", "-replay", checks.TempFile(t, tt.text, 0o600))
		if err != nil || o.worker.Shares == "auto" || o.recorded.samples == nil {
			t.Errorf("%s: shares %q, samples %v, %v", tt.name, o.worker.Shares, o.recorded.samples, err)
		}
		if got := o.recorded.torn; !strings.Contains(got, tt.torn) || (got == "") != (tt.torn == "") {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.torn)
		}
	}
	damaged := checks.TempFile(t, firstView+tornStep+"\n"+firstStep, 0o600)
	if _, err := readOptions(t, "program: true", "-replay", damaged); err == nil || !strings.Contains(err.Error(), "line 2") {
		t.Errorf("a line that is damaged within a run: %v", err)
	}
}

// An endless reader repeats its text.
type endless string

func (e endless) Read(b []byte) (n int, err error) {
	for n < len(b) {
		n += copy(b[n:], e)
	}
	return n, nil
}

func TestEndlessAuditIsRefused(t *testing.T) {
	if err := checkAudit(io.Discard, []string{"/dev/zero"}); err == nil || !strings.Contains(err.Error(), "/dev/zero: it has a line of over 64 MB") {
		t.Errorf("zeros: %v", err)
	}
	if _, err := readRecordLines(endless("1,2,3,a row of a table\n"), math.MaxInt); err == nil || !strings.Contains(err.Error(), "16 MB without a record") {
		t.Errorf("a table: %v", err)
	}
	if _, err := readRecordLines(endless(firstStep), 1<<20); err == nil || !strings.Contains(err.Error(), "over 1 MB: save the records") {
		t.Errorf("records from a pipe: %v", err)
	}
}

// A run resumes after its launcher was killed in the middle of a line.
func TestAuditAfterTornLine(t *testing.T) {
	path := checks.TempFile(t, firstView+firstStep+tornStep, 0o600)
	a, err := openAudit(path)
	if err != nil {
		t.Fatal(err)
	}
	defer a.file.Close()
	if err := a.write([]byte(`{"kind":"view","run":"b","epoch":1,"step":1,"peers":["b"]}`)); err != nil {
		t.Fatal(err)
	}
	var said strings.Builder
	if err := checkAudit(&said, []string{path}); err != nil || !strings.HasPrefix(said.String(), "line 3 of") {
		t.Errorf("%q, %v", &said, err)
	}
}

func TestChangedSamples(t *testing.T) {
	then := elastic.Samples{Count: 40, Batch: 8, Seed: 1, Steps: 10}
	for want, now := range map[string]elastic.Samples{
		"": {Count: 40, Batch: 8, Seed: 1, Steps: 5, Local: 1},
		"the batch was 8 and is 4, the seed was 1 and is 2": {Count: 40, Batch: 4, Seed: 2},
	} {
		if got := changedSamples(then, now); got != want {
			t.Errorf("%+v: %q, want %q", now, got, want)
		}
	}
}

package report

import (
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// Of comparisons of five noisy measurements, at most a twentieth find a change where there is none, and nearly all
// find a large one.
func TestCompareIsHonest(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	rng := rand.New(rand.NewPCG(1, 2))
	draw := func(samples int, speed float64) Result {
		r := Result{values: map[string][]float64{}}
		for i := range 5 * samples {
			name := fmt.Sprint(i%5, " step_ms")
			if r.values[name] = append(r.values[name], math.Exp(0.2*rng.NormFloat64())/speed); i < 5 {
				r.names = append(r.names, name)
			}
		}
		return r
	}
	share := func(samples int, speed float64, verdicts ...string) (found float64) {
		for range 400 {
			text := fmt.Sprint(Compare(draw(samples, 1), draw(samples, speed)))
			if strings.Contains(text, verdicts[0]) || strings.Contains(text, verdicts[len(verdicts)-1]) {
				found += 1. / 400
			}
		}
		return found
	}
	for _, samples := range []int{5, 12, 60} {
		if wrong, right := share(samples, 1, "faster", "slower"), share(samples, 2, "faster"); wrong > 0.07 || right < 0.99 {
			t.Errorf("%d samples: %.3f of the comparisons find a false change, %.3f a true one", samples, wrong, right)
		}
	}
	if few := share(4, 100, "too few samples: want 5 in each file"); few < 0.999 {
		t.Errorf("with four samples %.3f of the comparisons ask for five", few)
	}
}

func TestReadResult(t *testing.T) {
	file := filepath.Join(t.TempDir(), "result.json")
	for text, want := range map[string]string{
		"\ufeff{\"np\":2,\"step_ms\":3}\r\n\r\n{\"advice\":\"\"}{\"np\":2,\n\"step_ms\":4}": "map[np=2 step_ms:[3 4]]",
		`{"np":2,"bytes":16777216,"median_us":3}`:                                           "np=2 bytes=16777216 median_us:[3]",
		"{\"step_ms\":1}\n# peers":                                                          "result.json:2: expected JSON", `{"step_ms":"x"}`: "expected more than 0", `{}`: "has no object with",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if r, err := ReadResult(file); !strings.Contains(fmt.Sprint(r.values, err), want) {
			t.Errorf("%q: %v, %v; want %s", text, r.values, err, want)
		}
	}
}

func TestCompareCountsWork(t *testing.T) {
	read := func(text string) Result {
		file := filepath.Join(t.TempDir(), "result.json")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		r, err := ReadResult(file)
		if err != nil {
			t.Fatal(err)
		}
		return r
	}

	rounds := read(`{"np":2,"step_ms":200,"per_step":40,"unit":"samples"}`)
	for old, want := range map[string]string{
		`{"np":2,"step_ms":100,"per_step":8,"unit":"samples"}`: "[np=2 step_ms 200 samples/s 2.5]",
		`{"np":2,"step_ms":100,"per_step":1,"unit":"steps"}`:   "[np=2 step_ms 200 time 0.5]",
		`{"np":2,"step_ms":100}`:                               "[np=2 step_ms 200 time 0.5]",
		`{"np":1,"step_ms":100,"per_step":8,"unit":"batches"}`: "[np=1 step_ms 0  0 np=2 step_ms 200  0]",
	} {
		var got []any
		for _, c := range Compare(read(old), rounds) {
			got = append(got, c.Name, c.New, c.Compared, c.Speed)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%s: got %v, want %s", old, got, want)
		}
	}
}

func TestCommandLine(t *testing.T) {
	args := []string{"-env", "A=two words", "--env=B=c=d", "-x", "C=e", "-x=D=f", "-env", "HOME", "train.py", "lr=0.1", "--env"}
	const want = "ringrun -env A=… --env=B=… -x C=… -x=D=… -env HOME train.py lr=0.1 --env"
	if got := CommandLine(args); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestIsRefusal(t *testing.T) {
	const refusal = "ringrun: Replica does not support -batch-policy scale"
	for failure, want := range map[RunError]bool{
		{lastLines: refusal}:                 true,
		{lastLines: refusal, hasBegun: true}: false,
		{lastLines: "ringrun: listening; add peers with -join a:1 -batch-policy scale PROG\nout of memory"}: false,
	} {
		if got := IsRefusal(&failure, "-batch-policy"); got != want {
			t.Errorf("%+v: got %v", failure, got)
		}
	}
}

func TestRows(t *testing.T) {
	study := Study{About: []string{CommandLine(strings.Fields("-turn me:hunter2@t -H a:4,me@b <b>"))}}
	for _, ms := range []float64{6.5, 7, 50} {
		study.All = append(study.All, Measurement{Scaling: Strong, Peers: 1, PerStep: 8, StepMS: 10, ComputingMS: 8, ApplyingMS: 2},
			Measurement{Scaling: Strong, Peers: 2, PerStep: 8, StepMS: ms, ComputingMS: 4, CommunicatingMS: ms - 6, ApplyingMS: 2},
			Measurement{Scaling: Weak, Peers: 2, PerStep: 16, StepMS: 10, ComputingMS: 8, ApplyingMS: 2})
	}

	var page strings.Builder
	err := study.WritePage(&page)
	if want := "-turn me:…@t -H a:4,me@b &#39;&lt;b&gt;&#39;"; err != nil || !strings.Contains(page.String(), want) {
		t.Errorf("%v; want a page with %s", err, want)
	}

	strong, weak := study.rows(Strong), study.rows(Weak)
	if r := strong[1]; r.StepMS != 7 || r.CommunicatingMS != 1 || r.LowMS != 6.5 || math.Abs(r.PredictedMS-6) > 0.01 {
		t.Errorf("strong: %+v", r)
	}
	if r := weak[1]; r.Speedup != 2 || math.Abs(r.PredictedMS-10) > 0.01 || study.finding(weak) != "2 peers are the fastest, 2.00 times as fast as one." {
		t.Errorf("weak: %+v. %s", r, study.finding(weak))
	}
}

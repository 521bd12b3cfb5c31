package examples

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/bench"
)

// script writes a program.
func script(t *testing.T, name, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte("#!/bin/sh\n"+text), 0o700); err != nil {
		t.Fatal(err)
	}
	return file
}

// An example that makes 100 samples/s alone, 150 with each peer more, and 80 in
// each process that does not talk.
func rehearsal(t *testing.T) Run {
	return Run{
		Example: All()[0], Steps: 7, Transport: "tcp", Codec: "half", Args: []string{"-lr", "1"},
		Ringrun: script(t, "ringrun", `test "$1 $3 $4 $5 $6" = "-n -transport tcp -codec half" || { echo "odd: $*" >&2; exit 1; }
test -z "$RINGRUN_JOIN" || exit 2
echo "[0] epoch 1"; echo "[0] summary {\"samples_per_second\":$((50 * $2 + 50)).5}"`),
		Program: script(t, "mnist", `test "$*" = "-epochs 0 -steps 7 -lr 1" || { echo "odd: $*" >&2; exit 1; }
echo 'summary {"samples_per_second":80}'`),
	}
}

func TestRun(t *testing.T) {
	t.Setenv("RINGRUN_JOIN", "127.0.0.1:1") // a run of somebody else
	var said []string
	paces, err := rehearsal(t).Measure(t.Context(), []int{2, 4}, 3, func(s string) { said = append(said, s) })
	if err != nil {
		t.Fatal(err)
	}
	if len(paces) != 3 || len(said) != 3*5 {
		t.Fatalf("paces of %d numbers of peers, %d measurements; want 3 and 15", len(paces), len(said))
	}
	got := paces[2].Result()
	want := Result{
		Model: "mnist", Size: 4, Turns: 3, Rate: 250.5, Low: 250.5, High: 250.5, Efficiency: 250.5 / 100.5 / 4, Apart: 320,
		Speedup: 250.5 / 100.5, SpeedupLow: 250.5 / 100.5, SpeedupHigh: 250.5 / 100.5, OfApart: 250.5 / 320, ApartTimes: 320 / 100.5,
	}
	if got != want {
		t.Errorf("four peers: %+v, want %+v", got, want)
	}
}

func TestExampleFails(t *testing.T) {
	for want, text := range map[string]string{
		"no summary":            "echo hello",
		"no samples_per_second": `echo 'summary {"x":1}'`,
		"not valid JSON":        "echo 'summary {x'",
		"out of coffee":         "echo out of coffee >&2; exit 3",
	} {
		r := rehearsal(t)
		r.Ringrun = script(t, "ringrun", text)
		if _, err := r.Together(t.Context(), 2); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", text, err, want)
		}
	}
}

// Ratios are medians of those of the turns, not ratios of medians.
func TestResult(t *testing.T) {
	r := Pace{Size: 2, One: []float64{100, 50, 80}, Together: []float64{150, 100, 80}, Apart: []float64{200, 100, 160}}.Result()
	if r.Rate != 100 || r.Low != 80 || r.High != 150 || r.Speedup != 1.5 || r.SpeedupLow != 1 || r.SpeedupHigh != 2 || r.OfApart != 0.75 || math.Abs(r.Efficiency-0.75) > 1e-9 {
		t.Errorf("%+v", r)
	}
}

func TestPlot(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pace.svg")
	err := Plot(file, []Result{
		{Model: "mnist", Size: 1, Speedup: 1, SpeedupLow: 1, SpeedupHigh: 1, ApartTimes: 1},
		{Model: "mnist", Size: 2, Speedup: 1.7, SpeedupLow: 1.6, SpeedupHigh: 1.8, ApartTimes: 1.9},
	})
	if err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(file)
	for _, text := range []string{"<?xml", "mnist", "independent processes", "of one peer"} {
		if !strings.Contains(string(b), text) {
			t.Errorf("the plot does not say %q (%v)", text, err)
		}
	}
}

// Where there is no source, programs must be installed; the error says how.
func TestFindPrograms(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", filepath.Dir(script(t, "ringrun", "")))
	if files, err := FindPrograms(t.Context(), t.TempDir(), "ringrun"); err != nil || !filepath.IsAbs(files["ringrun"]) {
		t.Errorf("found %v, %v", files, err)
	}
	_, err := FindPrograms(t.Context(), t.TempDir(), "ringrun", "mnist")
	if !errors.Is(err, bench.ErrNotInstalled) || !strings.Contains(err.Error(), "go install ./cmd/mnist") || strings.Contains(err.Error(), "./cmd/ringrun") {
		t.Errorf("without mnist: error %v", err)
	}
}

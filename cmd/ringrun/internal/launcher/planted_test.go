package launcher

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestPlantedFaults builds the supervisors with one wrong rule at a time. The random jobs of TestSimulation must find each.
func TestPlantedFaults(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)

	for name, tt := range map[string]struct{ file, right, wrong, finding string }{
		"a paused worker frees its slot": {
			"../agent/keeper.go", "case e.Kind == EvReport:", "case report.Kind == event.Paused: k.observeExit(s, Event{Status: 1}, now); case e.Kind == EvReport:",
			"a slot has two workers",
		},
		"a drained worker is replaced": {
			"../life/exit.go", "case w.WasAsked(), isRequest", "case isRequest", "which was drained",
		},
		"a worker that was asked to end prevents replacements for good": {
			"../life/exit.go", "w.State == Running && w.Ends && w.Part == Trains", "w.Ends", "slots stay empty",
		},
		"a frozen worker is waited for": {
			"../life/hung.go", "w.seemsToTrain() && !w.missedAt.IsZero()", "false", "does not end",
		},
		"a closed connection is a request": {
			"../agent/leadership.go", "return l.isLeased", "return true", "ended without a request",
		},
		"a shutdown is a request": {
			"verdict.go", "case w.Reason == life.Evicted:", "case false:", "reports success",
		},
		"an error that the run has survived fails the job": {
			"../life/exit.go", "w.State != Failed || !isOutlived", "true", "the run has finished, but",
		},
	} {
		t.Run(name, func(t *testing.T) {
			overlay := plant(t, tt.file, tt.right, tt.wrong)
			out, _ := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-overlay", overlay, "-run", "^TestSimulation$", ".", "-seeds", "300").CombinedOutput()

			findings := regexp.MustCompile(`--- FAIL: .*\n.*`+tt.finding).FindAll(out, -1)
			if len(findings) == 0 {
				t.Errorf("no job reports %q:\n%.3000s", tt.finding, out)
			}
			t.Logf("found in %d of 300 jobs", len(findings))
		})
	}
}

// plant returns a file for go's -overlay that changes a piece of source.
func plant(t *testing.T, file, right, wrong string) (overlay string) {
	source, err := os.ReadFile(file)
	if n := strings.Count(string(source), right); n != 1 {
		t.Fatalf("%s has %q %d times, want once; error %v", file, right, n, err)
	}

	dir := t.TempDir()
	changed := filepath.Join(dir, "changed.go")
	overlay = filepath.Join(dir, "overlay.json")
	list, _ := json.Marshal(map[string]any{"Replace": map[string]string{file: changed}})
	for name, text := range map[string]string{changed: strings.Replace(string(source), right, wrong, 1), overlay: string(list)} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return overlay
}

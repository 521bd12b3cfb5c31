package launcher

import (
	"os/exec"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestPlantedFaults builds the supervisors with one wrong rule at a time. The random jobs of TestSimulation must find each.
func TestPlantedFaults(t *testing.T) {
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
			overlay := seeds.Plant(t, tt.file, tt.right, tt.wrong)
			ringtest.NeedTier(t, ringtest.Full) // the lower tiers only check that the fault fits the source

			out, _ := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-overlay", overlay, "-run", "^TestSimulation$", ".", "-seeds", "300").CombinedOutput()

			findings := regexp.MustCompile(`--- FAIL: .*\n.*`+tt.finding).FindAll(out, -1)
			if len(findings) == 0 {
				t.Errorf("no job reports %q:\n%.3000s", tt.finding, out)
			}
			t.Logf("found in %d of 300 jobs", len(findings))
		})
	}
}

package main

import (
	"math"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestWrappedLoop compares three peers of a loop over Batches with the program alone and a threefold batch.
func TestWrappedLoop(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	group(t)
	prog, err := buildProg("wrapped")
	if err != nil {
		t.Fatal(err)
	}
	want := wrappedWeights(t, newStage(t).start(exec.Command(prog, "-rows", "12")).ends(0))

	for name, train := range map[string]func(t *testing.T, s *stage) string{
		"undisturbed": func(_ *testing.T, s *stage) string {
			return s.ringrun("-n", "3", prog).ends(0, "each step averages 3 batches")
		},
		"a kill": func(_ *testing.T, s *stage) string {
			return s.ringrun("-n", "3", "-restart", "0", prog, "-fault", "die", filepath.Join(s.dir, "died")).ends(0, "killed by SIGKILL")
		},
		"a replacement": func(_ *testing.T, s *stage) string {
			audit := filepath.Join(s.dir, "audit")
			l := s.ringrun("-n", "3", "-min-n", "3", "-elastic-timeout", "1m", "-audit", audit, prog, "-fault", "die", filepath.Join(s.dir, "died"))
			output := l.ends(0, "p3 joined")
			s.ringrun("audit", audit).ends(0)
			return output
		},
		"BatchSize and a replacement": func(_ *testing.T, s *stage) string {
			audit := filepath.Join(s.dir, "audit")
			l := s.ringrun("-n", "4", "-min-n", "4", "-elastic-timeout", "1m", "-audit", audit, prog, "-divides", "-fault", "die", filepath.Join(s.dir, "died"))
			output := l.ends(0, "4 batches of 3 rows", "p4 joined", "begins at epoch 2", "rand.Seed holds only until")
			s.ringrun("audit", audit).ends(0, "not which rows")
			return output
		},
		"BatchSize and resuming": func(_ *testing.T, s *stage) string {
			saved := filepath.Join(s.dir, "saved")
			l := s.ringrun("-n", "2", "-checkpoint", saved, prog, "-divides", "-fault", "dawdle")
			l.until(2, "dawdling")
			l.signal(syscall.SIGINT)
			l.ends(130)
			return s.ringrun("-n", "3", "-checkpoint", saved, prog, "-divides").ends(0, "begins at epoch", "2 batches of 6 rows", "To leave room for 3 peers")
		},
		"Ctrl-C": func(t *testing.T, s *stage) string {
			saved := filepath.Join(s.dir, "saved")
			l := s.ringrun("-n", "3", "-checkpoint", saved, "-checkpoint-every", "1h", prog, "-fault", "dawdle")
			l.until(3, "dawdling")
			l.signal(syscall.SIGINT)
			if output := l.ends(130, "got interrupt"); strings.Contains(output, "steps:") {
				t.Errorf("unfinished weights were saved:\n%s", output)
			}
			return s.ringrun("-n", "2", "-checkpoint", saved, prog).ends(0, "goes on from step", "each step averages 3 batches")
		},
	} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			got := wrappedWeights(t, train(t, newStage(t)))
			if !slices.EqualFunc(got, want, func(a, b float64) bool { return math.Abs(a-b) < 1e-5 }) {
				t.Errorf("weights %v, want %v", got, want)
			}
		})
	}

	t.Run("a panic", func(t *testing.T) {
		parallel(t)
		newStage(t).ringrun("-n", "2", "-restart", "0", prog, "-fault", "panic").ends(1, "on purpose", `main\.suffer`)
	})
}

// TestWrappedLoopSharesItsModel kills peers while they sum and update the model of their host. A sum of two batches has
// the same bits on any peer, so the result must be that of undisturbed peers with a model each.
func TestWrappedLoopSharesItsModel(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	group(t)
	prog, err := buildProg("shared")
	if err != nil {
		t.Fatal(err)
	}
	result := regexp.MustCompile(`result: .*`)

	want := result.FindString(newStage(t).ringrun("-n", "2", "-host-model", "off", prog).ends(0, "result: "))

	for _, fraction := range []string{"0.2", "0.55", "0.8"} {
		t.Run(fraction, func(t *testing.T) {
			parallel(t)
			s := newStage(t)
			l := s.ringrun("-n", "2", "-min-n", "2", "-elastic-timeout", "1m", prog, "-die-after", fraction, filepath.Join(s.dir, "died"))
			if output := l.ends(0, "p2 joined"); result.FindString(output) != want || strings.Contains(output, "a model of its own") {
				t.Errorf("want the shared model, and %q:\n%s", want, output)
			}
		})
	}
}

func wrappedWeights(t *testing.T, output string) (weights []float64) {
	t.Helper()
	results := regexp.MustCompile(`\b240 steps: \[(.+)\]`).FindAllStringSubmatch(output, -1)
	if len(results) != 1 {
		t.Fatalf("want one result after 240 steps:\n%s", output)
	}

	for field := range strings.FieldsSeq(results[0][1]) {
		weight, err := strconv.ParseFloat(field, 64)
		if err != nil {
			t.Fatal(err)
		}
		weights = append(weights, weight)
	}
	return weights
}

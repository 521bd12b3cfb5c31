package main

import (
	"math"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestWrappedLoop compares the peers of a loop over Batches with the program alone, on Gorgonia's own machine.
func TestWrappedLoop(t *testing.T) {
	prog, want := prepareWrapped(t)
	const divided = "the peers divide the 12 rows"
	waitsForThree := []string{"-n", "3", "-min-n", "3", "-elastic-timeout", "1m"}

	for name, train := range map[string]func(t *testing.T, s *stage) string{
		"undisturbed": func(_ *testing.T, s *stage) string {
			return s.ringrun("-n", "5", prog).ends(0, divided, "rand.Seed holds only until")
		},
		"a kill in a pass": func(_ *testing.T, s *stage) string {
			return s.ringrun("-n", "3", "-restart", "0", prog, "-fault", "die", filepath.Join(s.dir, "died")).ends(0, divided, "killed by SIGKILL")
		},
		"a replacement": func(_ *testing.T, s *stage) string {
			audit := filepath.Join(s.dir, "audit")
			l := s.ringrun(append(slices.Clone(waitsForThree), "-audit", audit, prog, "-fault", "die", filepath.Join(s.dir, "died"))...)
			output := l.ends(0, "p3 joined")
			s.ringrun("audit", audit).ends(0, "steps 1 to 240", "6 walks through the data complete", "not which rows", "^ok: every batch number")
			return output
		},
		"a replacement without Epochs": func(t *testing.T, s *stage) string {
			ringtest.NeedTier(t, ringtest.Full)
			l := s.ringrun(append(slices.Clone(waitsForThree), prog, "-count-epochs", "-fault", "die", filepath.Join(s.dir, "died"))...)
			return l.ends(0, "p3 joined", "passes through calls of Batches")
		},
		"Ctrl-C": func(t *testing.T, s *stage) string {
			saved := filepath.Join(s.dir, "saved")
			l := s.ringrun("-n", "3", "-checkpoint", saved, "-checkpoint-every", "1h", prog, "-fault", "dawdle")
			l.until(3, "dawdling")
			l.signal(syscall.SIGINT)
			if output := l.ends(130, "got interrupt"); strings.Contains(output, "steps:") {
				t.Errorf("unfinished weights were saved:\n%s", output)
			}
			return s.ringrun("-n", "2", "-checkpoint", saved, prog).ends(0, "goes on from step", divided)
		},
		"without ring.VM": func(t *testing.T, s *stage) string {
			ringtest.NeedTier(t, ringtest.Full)
			s.ringrun("-n", "2", "-checkpoint", filepath.Join(s.dir, "saved"), prog, "-no-vm").ends(1, "lacks the option Ring.VM")
			return s.ringrun("-n", "2", prog, "-no-vm").ends(0, "no batch is divided")
		},
	} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			if got := wrappedResult(t, train(t, newStage(t))); !areWithin(got, want, wrappedRounding) {
				t.Errorf("loss and weights %v, want %v", got, want)
			}
		})
	}

	t.Run("a panic", func(t *testing.T) {
		parallel(t)
		newStage(t).ringrun("-n", "2", "-restart", "0", prog, "-fault", "panic").ends(1, "on purpose", `main\.suffer`)
	})
}

// TestWrappedLoopWithOptions checks that the launcher's options reach a loop over Batches.
func TestWrappedLoopWithOptions(t *testing.T) {
	prog, want := prepareWrapped(t)

	// With a mark of 1 on each row of the second peer, a pass has as many marks as that peer has rows.
	t.Run("-shares", func(t *testing.T) {
		parallel(t)
		newStage(t).ringrun("-n", "2", "-shares", "1,3", prog, "-mark-rows").ends(0, "marks: 9$")
	})

	// These train another model, which must be as good, also through a kill.
	for _, tt := range []struct {
		option, value, steps string
		tier                 ringtest.Tier
	}{
		{"-local", "4", `steps 1 to \d\d `, ringtest.Merge},
		{"-codec", "int8", "steps 1 to 240 ", ringtest.Merge},
		{"-codec", "half", "steps 1 to 240 ", ringtest.Full},
	} {
		t.Run(tt.option+" "+tt.value, func(t *testing.T) {
			ringtest.NeedTier(t, tt.tier)
			parallel(t)
			s := newStage(t)
			audit := filepath.Join(s.dir, "audit")
			l := s.ringrun("-n", "3", "-min-n", "3", "-elastic-timeout", "1m", "-transport", "tcp", "-audit", audit, tt.option, tt.value,
				prog, "-fault", "die", filepath.Join(s.dir, "died"))

			got := wrappedResult(t, l.ends(0, "killed by SIGKILL", "p3 joined"))
			if areWithin(got, want, wrappedRounding) || math.Abs(got[0]/want[0]-1) > 0.05 {
				t.Errorf("loss and weights %v, want other weights and nearly the loss of %v", got, want)
			}
			s.ringrun("audit", audit).ends(0, tt.steps, "6 walks through the data complete")
		})
	}
}

// TestWrappedLoopKilledInItsSum kills a peer at various times of a pass with a large gradient. The losses show every update.
func TestWrappedLoopKilledInItsSum(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	group(t)
	prog, err := buildProg("layer")
	if err != nil {
		t.Fatal(err)
	}
	want := newStage(t).start(exec.Command(prog)).ends(0, "result: ")

	for _, fraction := range []string{"0.2", "0.55", "0.8"} {
		t.Run(fraction, func(t *testing.T) {
			parallel(t)
			s := newStage(t)
			l := s.ringrun("-n", "2", "-min-n", "2", "-elastic-timeout", "1m", prog, "-die-after", fraction, filepath.Join(s.dir, "died"))
			checkLosses(t, l.ends(0, "p2 joined"), want)
		})
	}
}

var buildWrapped = sync.OnceValues(func() (string, error) { return buildProg("wrapped") })

// prepareWrapped returns the program wrapped, and its result in plain Gorgonia.
func prepareWrapped(t *testing.T) (prog string, want []float64) {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	group(t)
	prog, err := buildWrapped()
	if err != nil {
		t.Fatal(err)
	}
	return prog, wrappedResult(t, newStage(t).start(exec.Command(prog, "-no-vm")).ends(0))
}

// wrappedRounding is the most by which float32 moves a number of wrappedResult.
const wrappedRounding = 1e-5

// wrappedResult returns the loss of the last epoch, and then some weights.
func wrappedResult(t *testing.T, output string) []float64 {
	t.Helper()
	return numbersIn(t, output, `\b240 steps: \[(.+)\]`)
}

// checkLosses compares two outputs of the program layer.
func checkLosses(t *testing.T, got, want string) {
	t.Helper()
	const losses = `result: \w+ (\S+)`
	if wanted := numbersIn(t, want, losses); !areWithin(numbersIn(t, got, losses), wanted, 1e-4*wanted[0]) {
		t.Errorf("want losses of %v:\n%s", wanted[0], got)
	}
}

// numbersIn returns those in the group of a pattern that matches once.
func numbersIn(t *testing.T, output, pattern string) (numbers []float64) {
	t.Helper()
	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(output, -1)
	if len(matches) != 1 {
		t.Fatalf("want one match of %s:\n%s", pattern, output)
	}

	for field := range strings.FieldsSeq(matches[0][1]) {
		number, err := strconv.ParseFloat(field, 64)
		if err != nil {
			t.Fatal(err)
		}
		numbers = append(numbers, number)
	}
	return numbers
}

func areWithin(got, want []float64, tolerance float64) bool {
	return slices.EqualFunc(got, want, func(a, b float64) bool { return math.Abs(a-b) < tolerance })
}

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

const everydayLoops = "./testdata/everyday/"

// TestEverydayLoopNeedsFewLines counts the lines that wrapping adds or changes, with the import.
func TestEverydayLoopNeedsFewLines(t *testing.T) {
	plain := strings.Split(textOf(t, everydayLoops+"plain/main.go"), "\n")
	var changed []string
	for line := range strings.SplitSeq(textOf(t, everydayLoops+"wrapped/main.go"), "\n") {
		if at := slices.Index(plain, line); at >= 0 {
			plain = slices.Delete(plain, at, at+1)
		} else {
			changed = append(changed, line)
		}
	}

	const want = 10
	if len(changed) != want {
		t.Errorf("%d new or changed lines, want %d:\n%s", len(changed), want, strings.Join(changed, "\n"))
	}
}

// TestEverydayLoopEqualsThePlainOne compares the printed numbers and the best model. The process dies within an epoch, with
// accumulated gradients, during the warm-up, and after the best epoch, so that every kept variable matters.
func TestEverydayLoopEqualsThePlainOne(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	group(t)
	programs := t.TempDir()
	build := exec.Command("go", "build", "-ldflags=-s -w", "-o", programs+"/", everydayLoops+"plain", everydayLoops+"wrapped")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	runIn := func(s *stage, command ...string) *command {
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Dir = s.dir
		return s.start(cmd)
	}
	reference := newStage(t)
	want := everydayLines(runIn(reference, filepath.Join(programs, "plain")).ends(0, "^end after 27 updates"))
	wantModel := textOf(t, filepath.Join(reference.dir, "best.txt"))

	wrapped := filepath.Join(programs, "wrapped")
	for name, train := range map[string]func(s *stage) string{
		"alone": func(s *stage) string { return runIn(s, wrapped).ends(0) },
		"a kill and a newcomer": func(s *stage) string {
			l := runIn(s, self, "-n", "2", "-min-n", "2", "-elastic-timeout", "1m", wrapped, "-die-after", "19")
			return l.ends(0, "the peers divide the 8 rows", "killed by SIGKILL", `^\[2\] end after`)
		},
		"a kill and a resume": func(s *stage) string {
			command := []string{self, "-n", "1", "-restart", "0", "-checkpoint", "saved", "-checkpoint-every", "1", wrapped, "-die-after", "19"}
			return runIn(s, command...).ends(1, "killed by SIGKILL") + runIn(s, command...).ends(0, "goes on from step")
		},
	} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			s := newStage(t)
			output := train(s)

			if !slices.Equal(everydayLines(output), want) {
				t.Errorf("output:\n%s\nwant these lines:\n%s", output, strings.Join(want, "\n"))
			}
			if got := textOf(t, filepath.Join(s.dir, "best.txt")); got != wantModel {
				t.Errorf("the best model is\n%swant\n%s", got, wantModel)
			}
		})
	}
}

// everydayLines returns the different lines that any process of the program has printed, in sorted order.
func everydayLines(output string) []string {
	lines := regexp.MustCompile(`(update \d+|epoch \d+|end after \d+ updates): .*`).FindAllString(output, -1)
	slices.Sort(lines)
	return slices.Compact(lines)
}

func textOf(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

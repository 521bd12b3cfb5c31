package services

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const goTutorial = repository + "/docs/go/tutorial.md"

// TestTutorialForGo is TestTutorial for docs/go/tutorial.md.
func TestTutorialForGo(t *testing.T) {
	laptop, _ := newSSHHosts(t)
	page := readFile(t, goTutorial)

	user := &tutorialUser{host: laptop}
	user.install(codeBlocks(page, "sh")[0])
	laptop.put("tutorial/main.go", wrappedProgram(t, page))
	runBesideClone(t, filepath.Join(laptop.disk, "ada", "tutorial"), codeBlocks(page, "sh")[1])
	for _, transcript := range codeBlocks(page, "console") {
		user.follow(transcript)
	}
}

func TestExampleIsTheTutorialsProgram(t *testing.T) {
	want := wrappedProgram(t, readFile(t, goTutorial))
	if got := readFile(t, repository+"/docs/examples/lines/main.go"); !strings.HasSuffix(got, want) {
		t.Errorf("after its comment, docs/examples/lines/main.go should be:\n%s", want)
	}
}

// wrappedProgram returns the page's program with all of its changes.
func wrappedProgram(t testing.TB, page string) string {
	return applyDiff(t, codeBlocks(page, "go")[0], strings.Join(codeBlocks(page, "diff"), "…\n"))
}

// BenchmarkTutorialForGo compares the tutorial's plain program on one core with two peers of the wrapped one. It times
// whole commands, in turns, and reports the medians of the ratios. Two plain programs at once show the machine's limit.
func BenchmarkTutorialForGo(b *testing.B) {
	text, err := os.ReadFile(goTutorial)
	if err != nil {
		b.Fatal(err)
	}
	page := string(text)
	plain := codeBlocks(page, "go")[0]
	wrapped := wrappedProgram(b, page)

	dir := b.TempDir()
	for name, source := range map[string]string{"plain": plain, "wrapped": wrapped} {
		if err := os.WriteFile(filepath.Join(dir, "main.go"), []byte(source), 0o600); err != nil {
			b.Fatal(err)
		}
		runBesideClone(b, dir, `go build -C "$CLONE" -o "$PWD/`+name+`" "$PWD/main.go"`)
	}
	runBesideClone(b, dir, `go build -C "$CLONE" -o "$PWD/ringrun" ./cmd/ringrun`)

	seconds := func(commands string) float64 {
		began := time.Now()
		runBesideClone(b, dir, commands)
		return time.Since(began).Seconds()
	}
	ratios := map[string][]float64{}
	for b.Loop() {
		alone := seconds("taskset -c 0 ./plain -epochs 10")
		for unit, commands := range map[string]string{
			"x-wrapped": "./ringrun -n 2 ./wrapped -epochs 10",
			"x-limit":   "taskset -c 0 ./plain -epochs 5 & mkdir -p other; cd other; taskset -c 1 ../plain -epochs 5; wait $!",
		} {
			ratios[unit] = append(ratios[unit], alone/seconds(commands))
		}
	}

	for unit, all := range ratios {
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2], unit)
	}
}

// runBesideClone runs commands in a directory, outside of any host, with $CLONE set as in the tutorial.
func runBesideClone(t testing.TB, dir, commands string) {
	t.Helper()
	clone, err := filepath.Abs(repository)
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), "sh", "-e", "-c", commands)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "CLONE="+clone)
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", commands, err, output)
	}
}

// applyDiff applies a diff whose hunks are separated by "…".
func applyDiff(t testing.TB, source, diff string) string {
	t.Helper()
	for hunk := range strings.SplitSeq(diff, "…\n") {
		var before, after string
		for line := range strings.Lines(hunk) {
			if line[0] != '+' {
				before += line[1:]
			}
			if line[0] != '-' {
				after += line[1:]
			}
		}

		if !strings.Contains(source, before) {
			t.Fatalf("the program does not have these lines:\n%s", before)
		}
		source = strings.Replace(source, before, after, 1)
	}
	return source
}

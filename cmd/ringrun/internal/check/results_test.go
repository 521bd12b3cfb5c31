package check

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/check/compare"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/saved"
)

// runWith returns a run of one peer that has written one file.
func runWith(t *testing.T, name, content string) *run {
	t.Helper()
	path := filepath.Join(t.TempDir(), filepath.Base(name))
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := readFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return &run{plan: plan{peers: 1}, files: files{name: f}}
}

func TestFilesAfterAResume(t *testing.T) {
	for _, tt := range []struct {
		name, first, again, atStop, resumed string
		differs                             bool
	}{
		{"result.txt", "0.9", "0.9", "0.5", "0.9", false},
		{"result.txt", "0.9", "0.9", "0.5", "0.8", true},
		{"logits.txt", "0.9", "0.9", "0.5", "0.8", true},
		{"logs/last.txt", "0.9", "0.9", "0.5", "0.8", false},
		{"time.txt", "3 s", "4 s", "1 s", "2 s", false},
		{"appended.csv", "head\n1\n2\n", "head\n1\n2\n", "head\n1\nbye\n", "head\n1\nbye\nhead\n2\n", false},
		{"truncated.csv", "head\n1\n2\n", "head\n1\n2\n", "head\n1\n", "head\n2\n", false},
	} {
		first, resumed := runWith(t, tt.name, tt.first), runWith(t, tt.name, tt.resumed)
		resumed.filesAtStops = []files{runWith(t, tt.name, tt.atStop).files}
		gaps := findResults(first, runWith(t, tt.name, tt.again), resumed).differences(first, resumed, fileRule{expectsBits: true})
		if (len(gaps) > 0) != tt.differs {
			t.Errorf("%+v: got %+v", tt, gaps)
		}
	}
}

func TestDatedFolder(t *testing.T) {
	first, resumed := runWith(t, "run-0959/result", "0.9"), runWith(t, "run-1000/result", "0.8")
	gaps := findResults(first, runWith(t, "run-1001/result", "0.9"), resumed).differences(first, resumed, fileRule{expectsBits: true})
	if len(gaps) != 1 || gaps[0].describe() != "run-0959/result differs" {
		t.Errorf("got %+v", gaps)
	}
}

func TestNumberedFolders(t *testing.T) {
	const right, wrong = `{"loss": 0.25}`, `{"loss": 0.75}`
	first := runWith(t, "version_1/result.json", right)
	for _, tt := range []struct {
		written map[string]string
		differs bool
	}{
		{map[string]string{"version_3/result.json": right}, false},
		{map[string]string{"version_1/result.json": wrong, "version_3/result.json": right}, false},
		{map[string]string{"version_3/result.json": wrong}, true},
		{map[string]string{"version_3/other.json": right}, true},
		{map[string]string{"edition_3/result.json": right}, true},
	} {
		resumed := &run{plan: first.plan, files: files{}}
		for name, content := range tt.written {
			resumed.files[name] = runWith(t, name, content).files[name]
		}
		gaps := findResults(first, first, resumed).differences(first, resumed, fileRule{expectsBits: true})
		if (len(gaps) > 0) != tt.differs {
			t.Errorf("%+v: got %+v", tt, gaps)
		}
	}
}

func TestNotesOutlastLongOutput(t *testing.T) {
	var output lastLines
	for _, text := range []string{"ringrun: view 1\n[0] ringrun: batch ", "norm\n[1] loss\n", strings.Repeat("[0] step\n", keptBytes)} {
		output.Write([]byte(text))
	}
	if want := []string{"batch norm"}; !slices.Equal(output.notes, want) {
		t.Errorf("got %q, want %q", output.notes, want)
	}
}

func TestJSONWithTwoPeers(t *testing.T) {
	first := runWith(t, "r.json", `{"peers": 1, "accuracy": 0.9}`)
	for content, want := range map[string]int{`{"peers": 2, "accuracy": 0.9001}`: 0, `{"peers": 2, "accuracy": 0.54}`: 1} {
		if gaps := findResults(first, first, first).differences(first, runWith(t, "r.json", content), fileRule{}); len(gaps) != want {
			t.Errorf("%s: got %+v", content, gaps)
		}
	}
}

// TestFaultsFitTheRun checks that a step comes before and after each fault.
func TestFaultsFitTheRun(t *testing.T) {
	for steps := 2; steps < 100; steps++ {
		for _, epoch := range []int{1, 2, 7, 1000} {
			r := &run{History: compare.History{Steps: make([][]compare.Snapshot, steps)}}
			for end := epoch; end <= steps; end += epoch {
				r.epochEnds = append(r.epochEnds, end)
			}

			stops, kill := r.chooseStops(), r.chooseKill()
			if stops[0] < 1 || slices.Max(stops) >= steps || !slices.IsSorted(stops) || kill < 2 || kill > steps {
				t.Errorf("%d steps in epochs of %d: stops after %v, and a kill in %d", steps, epoch, stops, kill)
			}

			// The newcomer of a Ring begins after the step with the kill.
			r.first = &visit{state: &saved.State{IsOfRing: true}}
			if r.kill = r.chooseKill(); r.kill < 2 || r.newcomersFirst() != max(kill, 3) {
				t.Errorf("%d steps in epochs of %d: a Ring's kill in %d, want its newcomer in %d", steps, epoch, r.kill, max(kill, 3))
			}
		}
	}
}

package data

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/membership"
)

// patients has 3 inputs by the first rules, and 2 by today's, which leave out the id.
const patients = "id,age,mass,label\n8421,50,70,a\n97,61,82,b\n5012,43,66,a\n733,38,91,b\n64,55,77,a\n2900,70,59,b\n"

// startedWith sets the command line of the program, which has not opened a table yet.
func startedWith(t *testing.T, args ...string) {
	before := os.Args
	os.Args = append([]string{"prog"}, args...)
	forget := func() {
		keepsFirstRules.Store(nil)
		namedFiles = sync.OnceValue(readCommandLine)
	}

	forget()
	t.Cleanup(func() {
		os.Args = before
		forget()
	})
}

// writeModel writes a chain of layers with these widths.
func writeModel(t *testing.T, path string, widths ...int) string {
	t.Helper()
	var parts []safetensors.Part
	for i, out := range widths[1:] {
		name := string(rune('a' + i))
		parts = append(parts, safetensors.Of(name+".weight", make([]float32, widths[i]*out), widths[i], out))
		parts = append(parts, safetensors.Of(name+".bias", make([]float32, out), 1, out))
	}
	if err := safetensors.WriteFile(path, nil, parts...); err != nil {
		t.Fatal(err)
	}
	return path
}

func openPatients(t *testing.T, o Options) *Set {
	t.Helper()
	s, err := open(t, "patients.csv", patients, o)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestModelKeepsItsReading(t *testing.T) {
	for name, tt := range map[string]struct {
		models [][]int // the widths of each
		want   int
	}{
		"no model":                           {nil, 2},
		"of today":                           {[][]int{{2, 8, 2}}, 2},
		"of the first rules":                 {[][]int{{3, 8, 2}}, 3},
		"with as many outputs as our inputs": {[][]int{{3, 2}}, 3},
		"with a hidden layer of our width":   {[][]int{{3, 2, 2}}, 3},
		"with a hidden layer of their width": {[][]int{{2, 3, 2}}, 2},
		"one of each":                        {[][]int{{3, 8, 2}, {2, 8, 2}}, 2},
		"of other data":                      {[][]int{{784, 128, 10}}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			var args []string
			for _, widths := range tt.models {
				args = append(args, "-load="+writeModel(t, filepath.Join(t.TempDir(), "m.safetensors"), widths...))
			}
			startedWith(t, args...)

			s := openPatients(t, Options{})
			if says := strings.Contains(s.String(), "m.safetensors was made"); s.Width() != tt.want || says != (tt.want == 3) {
				t.Errorf("%d inputs, want %d: %v", s.Width(), tt.want, s)
			}
			if like := openPatients(t, Options{Like: s}); !slices.Equal(like.Columns(), s.Columns()) {
				t.Errorf("a test set has the columns %q, want %q", like.Columns(), s.Columns())
			}
		})
	}
}

// TestModelInTheWorkingDirectory checks that only a file counts whose name the program has.
func TestModelInTheWorkingDirectory(t *testing.T) {
	startedWith(t)
	t.Chdir(t.TempDir())

	writeModel(t, strings.ToLower("UNRELATED")+".safetensors", 3, 8, 2)
	if s := openPatients(t, Options{}); s.Width() != 2 {
		t.Errorf("beside a model that the program does not name: %v", s)
	}
	writeModel(t, "patients.safetensors", 3, 8, 2)
	if s := openPatients(t, Options{}); s.Width() != 3 {
		t.Errorf("beside a model that it names: %v", s)
	}
}

func TestRulesCanBeChosen(t *testing.T) {
	startedWith(t, writeModel(t, filepath.Join(t.TempDir(), "m.safetensors"), 3, 8, 2))
	if s := openPatients(t, Options{Rules: 2}); s.Width() != 2 {
		t.Errorf("with Options.Rules 2: %v", s)
	}

	startedWith(t)
	t.Setenv("RINGRUN_TABLE_RULES", "1")
	if s := openPatients(t, Options{}); s.Width() != 3 {
		t.Errorf("with -table-rules 1: %v", s)
	}
	t.Setenv("RINGRUN_TABLE_RULES", "old")
	if _, err := open(t, "table", patients, Options{}); err == nil || !strings.Contains(err.Error(), "expected auto, 1 or 2") {
		t.Errorf("with an unknown value: %v", err)
	}
}

// TestCheckpointKeepsItsReading trains a part of a table by the first rules, and resumes without asking for them.
func TestCheckpointKeepsItsReading(t *testing.T) {
	startedWith(t)
	dir := t.TempDir()
	t.Setenv("RINGRUN_CHECKPOINT_DIR", dir)

	train := func(s *Set, epochs int) (firstStep uint64) {
		t.Helper()
		part, _ := s.Split(3)
		cfg := elastic.Config{
			Membership: membership.Config{Found: true, Secret: []byte("sixteen bytes or more")},
			Checkpoint: elastic.Checkpoint{Dir: dir},
		}
		firstStep = ^uint64(0)
		err := elastic.Run(t.Context(), cfg, func(ctx context.Context, g *elastic.Group) error {
			for batch, err := range part.Shards(ctx, g, elastic.Samples{Batch: 2, Epochs: epochs, Seed: 7}) {
				if err != nil {
					return err
				}
				firstStep = min(firstStep, batch.Step)
				if err := elastic.Mean(ctx, g, []float32{0}, func([]float32) error { return nil }); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return firstStep
	}

	train(openPatients(t, Options{Rules: 1}), 1)
	resumed := openPatients(t, Options{})
	if resumed.Width() != 3 || train(resumed, 2) != 2 {
		t.Errorf("the run does not resume at step 2 with 3 inputs: %v", resumed)
	}

	startedWith(t)
	t.Setenv("RINGRUN_CHECKPOINT_ANEW", "1")
	if s := openPatients(t, Options{}); s.Width() != 2 {
		t.Errorf("with -checkpoint-anew: %v", s)
	}
}

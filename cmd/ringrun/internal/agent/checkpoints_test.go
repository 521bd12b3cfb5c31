package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDisplacedCheckpoints(t *testing.T) {
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	project, other, home := t.TempDir(), t.TempDir(), t.TempDir()

	for _, run := range []struct{ what, named, usual, want, note string }{
		{"the host lacks the project", project, home, home, "another directory"},
		{"it has the project now", project, project, home, "an earlier run"},
		{"once more", project, project, home, "an earlier run"},
		{"another project uses the same folder", other, home, home, "has the checkpoints of " + project},
		{"the first one leaves it alone", project, project, project, ""},
	} {
		chosen, note := displacement{run.named, run.usual}.choose(displacements())
		if chosen.Actual != run.want || !strings.Contains(note, run.note) {
			t.Fatalf("%s: got %s%s, want %s and %q", run.what, chosen.Actual, note, run.want, run.note)
		}

		chosen.record()
		if err := os.WriteFile(filepath.Join(chosen.Actual, "0123abcd-000000000001.ckpt"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

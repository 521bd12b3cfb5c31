package agent

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDisplacedCheckpoints(t *testing.T) {
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	project, other, home := t.TempDir(), t.TempDir(), t.TempDir()
	apart := fmt.Sprintf("%s-%.4x", home, sha256.Sum256([]byte(other)))

	for _, run := range []struct{ what, named, usual, want, note string }{
		{"the host lacks the project", project, home, home, "another directory"},
		{"it has the project now", project, project, home, "an earlier run"},
		{"once more", project, project, home, "an earlier run"},
		{"another project starts in the same folder", other, home, apart, "belongs to " + project},
		{"it resumes", other, home, apart, "an earlier run"},
		{"so does the first", project, home, home, "another directory"},
		{"the user names that folder", home, home, home, "has the checkpoints of " + project},
		{"which stays the user's", project, home, fmt.Sprintf("%s-%.4x", home, sha256.Sum256([]byte(project))), "belongs to " + home},
	} {
		chosen, note := displacement{run.named, run.usual}.choose(displacements())
		if chosen.Actual != run.want || !strings.Contains(note, run.note) {
			t.Fatalf("%s: got %s%s, want %s and %q", run.what, chosen.Actual, note, run.want, run.note)
		}

		chosen.record(run.named == home)
		if err := os.MkdirAll(chosen.Actual, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(chosen.Actual, "0123abcd-000000000001.ckpt"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

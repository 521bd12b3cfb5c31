package agent

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/xdg"
	"github.com/ringrun/ringrun/elastic"
)

// On a host that lacks the launcher's directory, a relative -checkpoint leads into the home folder or into the copy of a
// project. If the launcher's host is lost, the user creates that directory here and repeats the command, which must not
// begin from scratch. So the host remembers where the checkpoints went.

const checkpointVariable = "RINGRUN_CHECKPOINT_DIR"

// A displacement is the record of one such folder.
type displacement struct {
	Named  string `json:"named"`  // the path on the launcher's host
	Actual string `json:"actual"` // the path on this host
}

// placeCheckpoints points a worker at the earlier checkpoints of its command, if these are in another folder.
func (a *agent) placeCheckpoints(s *Start) {
	name := value(s.Env, checkpointVariable)
	if name == "" || filepath.IsAbs(name) || strings.HasPrefix(name, "~") {
		return
	}

	usual := displacement{Named: filepath.Join(s.Dir, name), Actual: filepath.Join(a.startIn(s.Dir), name)}
	if a.checkpoints == "" {
		chosen, note := usual.choose(displacements())
		chosen.record()
		a.checkpoints = chosen.Actual
		if note != "" {
			host, _ := os.Hostname()
			a.note("on host %s, -checkpoint %s is %s%s", host, name, chosen.Actual, note)
		}
	}
	if a.checkpoints != usual.Actual {
		s.Env = append(slices.Clone(s.Env), checkpointVariable+"="+a.checkpoints)
	}
}

// choose returns the folder to use in place of d, and the end of a note if the user would not expect that folder.
func (d displacement) choose(earlier []displacement) (chosen displacement, note string) {
	hasCheckpoints := elastic.IsCheckpoint(d.Actual)
	for _, e := range earlier {
		switch {
		case hasCheckpoints && e.Actual == d.Actual && e.Named != d.Named:
			return d, fmt.Sprintf(", which has the checkpoints of %s: if that is another experiment, pass -checkpoint-anew or an absolute path", e.Named)
		case !hasCheckpoints && e.Named == d.Named && elastic.IsCheckpoint(e.Actual):
			return e, ", where an earlier run has written its checkpoints; -checkpoint-anew ignores them"
		}
	}

	if d.Actual != d.Named {
		note = ", since the workers start in another directory there"
	}
	return d, note
}

// record replaces the record of a folder. Errors are ignored: the note has named the folder.
func (d displacement) record() {
	dir, err := displacementsDir()
	if err != nil {
		return
	}

	file := filepath.Join(dir, fmt.Sprintf("%.8x.json", sha256.Sum256([]byte(d.Actual))))
	if d.Actual == d.Named {
		os.Remove(file)
		return
	}
	text, _ := json.Marshal(d)
	if xdg.Make(dir) == nil {
		_ = runs.WriteFile(file, text)
	}
}

func displacements() (all []displacement) {
	dir, err := displacementsDir()
	if err != nil {
		return nil
	}

	entries, _ := os.ReadDir(dir) // most hosts have none
	for _, entry := range entries {
		var d displacement
		text, _ := os.ReadFile(filepath.Join(dir, entry.Name()))
		if json.Unmarshal(text, &d) == nil {
			all = append(all, d)
		}
	}
	return all
}

func displacementsDir() (string, error) {
	state, err := xdg.State()
	return filepath.Join(state, "ringrun", "displaced"), err
}

package agent

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
	"github.com/ringrun/ringrun/elastic"
)

// On a host that lacks the launcher's directory, a relative -checkpoint leads into the home folder or into the copy of a
// project. The host remembers whose checkpoints went where, for two reasons. If the launcher's host is lost, the user creates
// that directory here and repeats the command, which must not begin from scratch. And other projects may start in the home
// folder too, with the same -checkpoint.

const checkpointVariable = "RINGRUN_CHECKPOINT_DIR"

// A displacement is the record of one such folder.
type displacement struct {
	Named  string `json:"named"`  // the path on the launcher's host
	Actual string `json:"actual"` // the path on this host
}

// placeCheckpoints points a worker at the earlier checkpoints of its command, if these are in another folder.
func (a *agent) placeCheckpoints(s *Start) {
	name := value(s.Env, checkpointVariable)
	if name == "" || strings.HasPrefix(name, "~") {
		return
	}
	if filepath.IsAbs(name) {
		a.placeBelowHome(s, name)
		return
	}

	usual := filepath.Join(a.startIn(s.Dir), name)
	if a.checkpoints == "" {
		d := displacement{Named: filepath.Join(s.Dir, name), Actual: usual}

		// The workers start in a copy that stands in for this host's directory, and may return to that in a later run.
		if a.place.Original != "" {
			d.Actual = filepath.Join(a.place.Original, name)
		}

		// The releases up to 162cbb5 started a Go program in any directory with the launcher's path, and kept no record of it.
		earlier := displacements()
		if d.Actual != d.Named && unix.Access(d.Named, unix.W_OK) == nil {
			earlier = append(earlier, displacement{Named: d.Named, Actual: d.Named})
		}

		chosen, note := d.choose(earlier)
		home, _ := os.UserHomeDir()
		chosen.record(s.Dir == home)
		a.checkpoints = chosen.Actual
		if note != "" {
			host, _ := os.Hostname()
			a.note("on host %s, -checkpoint %s is %s%s", host, name, chosen.Actual, note)
		}
	}
	if a.checkpoints != usual {
		s.Env = append(slices.Clone(s.Env), checkpointVariable+"="+a.checkpoints)
	}
}

// placeBelowHome points a worker at this host's home folder, if an absolute -checkpoint is in that of another account.
func (a *agent) placeBelowHome(s *Start, name string) {
	if a.checkpoints == "" {
		a.checkpoints = s.Delivery.WritableFolder(name)
		if a.checkpoints != name {
			host, _ := os.Hostname()
			a.note("on host %s, -checkpoint %s is %s, since the home directory has another path there", host, name, a.checkpoints)
		}
	}
	if a.checkpoints != name {
		s.Env = append(slices.Clone(s.Env), checkpointVariable+"="+a.checkpoints)
	}
}

// choose returns the folder to use in place of d, and the end of a note if the user would not expect that folder.
func (d displacement) choose(earlier []displacement) (chosen displacement, note string) {
	owner := d.Named
	for _, e := range earlier {
		if e.Actual == d.Actual {
			owner = e.Named
		}
	}

	hasCheckpoints := elastic.IsCheckpoint(d.Actual)
	if hasCheckpoints && owner != d.Named && d.Actual == d.Named { // the user has named this very folder
		return d, fmt.Sprintf(", which has the checkpoints of %s: if that is another experiment, pass -checkpoint-anew or another path", owner)
	}
	if !hasCheckpoints || owner != d.Named {
		for _, e := range earlier {
			if e.Named == d.Named && elastic.IsCheckpoint(e.Actual) {
				return e, ", where an earlier run has written its checkpoints; -checkpoint-anew ignores them"
			}
		}
	}

	switch {
	case d.Actual == d.Named:
		return d, ""
	case owner != d.Named:
		apart := displacement{Named: d.Named, Actual: fmt.Sprintf("%s-%.4x", d.Actual, sha256.Sum256([]byte(d.Named)))}
		return apart, fmt.Sprintf(", since %s belongs to %s; to resume that run, pass the absolute path", d.Actual, owner)
	}
	return d, ", since the workers start in another directory there"
}

// record replaces the record of a folder. One that is not displaced needs a record only if it isInHome, where other projects
// would take it for theirs. Errors are ignored: the note has named the folder.
func (d displacement) record(isInHome bool) {
	dir, err := displacementsDir()
	if err != nil {
		return
	}

	file := filepath.Join(dir, fmt.Sprintf("%.8x.json", sha256.Sum256([]byte(d.Actual))))
	if d.Actual == d.Named && !isInHome {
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

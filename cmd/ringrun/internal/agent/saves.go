package agent

import (
	"context"
	"os"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership/input"
)

// What a host remembers of a run's files for later runs: they are no data, and a resumed run must not destroy them.

// rememberEvery is how often that is written down while the run trains, since the host may crash.
const rememberEvery = 2 * time.Second

// keepEarlierSaves is called before the first worker starts in dir.
func (a *agent) keepEarlierSaves(s Start, dir string) error {
	folder, err := input.Path(value(s.Env, checkpointVariable))
	if folder == "" || err != nil || a.charter.ID == "" { // a worker reports that error
		return nil
	}

	r := &a.results
	r.checkpoint = absolute(folder, dir)
	if value(s.Env, "RINGRUN_CHECKPOINT_ANEW") != "" {
		return nil
	}

	// A host that has lost its checkpoints, or has got the files from another, resumes with the others.
	if !elastic.IsCheckpoint(r.checkpoint) && len(a.charter.Hosts) == 1 {
		return nil
	}
	revealed, err := r.earlier.Copy(datafiles.ReadWritten(), r.checkpoint)
	a.noteKept(revealed)
	return err
}

func (a *agent) noteKept(paths []string) {
	if len(paths) > 0 {
		a.note("host %s: the resumed run has replaced what an earlier one saved, which is kept as %s", a.label, console.Few(paths))
	}
}

// rememberUntil writes down the run's files whenever the record has grown.
func (r *results) rememberUntil(ctx context.Context) {
	size := int64(0)
	for range proc.Ticks(ctx, rememberEvery) {
		if info, err := os.Stat(r.record.Name()); err == nil && info.Size() != size {
			size = info.Size()
			r.remember(true)
		}
	}
}

// remember adds the run's files to the host's datafiles.Written. isOpen is set if workers may write them again.
func (r *results) remember(isOpen bool) {
	r.rememberMu.Lock()
	defer r.rememberMu.Unlock()

	written := datafiles.Written{}
	for _, c := range r.reader.OwnChanges(r.since) {
		result := datafiles.Result{Modified: c.Info.ModTime(), IsOpen: isOpen, Saved: c.Save.Began}
		if !result.Saved.IsZero() {
			result.Checkpoint = r.checkpoint
		}
		if !r.IsOfRun(c.Path) {
			written[c.Path] = result
		}
	}
	written.Record()
}

package runs

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/atomicfile"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"gopkg.in/natefinch/lumberjack.v2"
)

// The files of a run on this host, by default under $XDG_STATE_HOME/ringrun/RUN: the workers' black boxes
// (records of a peer's last minutes, for "ringrun autopsy"), and the logs of -output and -detach.

// BoxFolder returns the folder for the black boxes of a run.
func BoxFolder(run string) (string, error) {
	dir, err := logFolder(run)
	return filepath.Join(dir, BoxesDir), err
}

// BoxesDir is the subfolder for black boxes in the folder of a run.
const BoxesDir = "boxes"

// keptRuns is the number of recent runs whose boxes are kept. A box takes about 250 KB.
const keptRuns = 10

// prunedAt is the Unix time of the last call of pruneWorkers. Hundreds of workers may start or end in one second.
var prunedAt atomic.Int64

// BoxesFor creates the box folder of a run, and removes the files of old runs and workers. If it cannot create the
// folder it returns "", and the boxes stay in memory.
func BoxesFor(run string) string {
	dir, err := BoxFolder(run)
	if err != nil || xdg.Make(dir) != nil {
		return ""
	}
	for i, old := range BoxFolders(filepath.Dir(filepath.Dir(dir))) {
		if i >= keptRuns && !anyLives(old) {
			_ = os.RemoveAll(old)
			_ = os.Remove(filepath.Dir(old)) // if it holds nothing else
		}
	}
	if now := time.Now().Unix(); prunedAt.Swap(now) != now {
		pruneWorkers(dir)
	}
	return dir
}

// NoBoxes returns the error text if permissions prevent creating the box folder of a run, or else "".
func NoBoxes(run string) string {
	dir, err := BoxFolder(run)
	if err != nil {
		return ""
	}
	if err := xdg.Make(dir); errors.Is(err, fs.ErrPermission) {
		return err.Error()
	}
	return ""
}

// BoxFolders lists the box folders of all runs under state, newest first.
func BoxFolders(state string) []string {
	all, _ := filepath.Glob(filepath.Join(state, "*", BoxesDir))
	age := map[string]int64{}
	for _, dir := range all {
		if st, err := os.Stat(dir); err == nil {
			age[dir] = st.ModTime().UnixNano()
		}
	}
	slices.SortStableFunc(all, func(a, b string) int { return cmp.Compare(age[b], age[a]) })
	return all
}

// StepsOf returns the highest step count in the black boxes of a run's live peers on this host.
func StepsOf(run string) (steps uint64) {
	for _, r := range boxesOf(run) {
		if Lives(r.Header) {
			steps = max(steps, r.Gauge.Step)
		}
	}
	return steps
}

// Done reports whether a black box on this host records that the run is complete.
func Done(run string) bool {
	return slices.ContainsFunc(boxesOf(run), func(r blackbox.Recording) bool {
		return slices.ContainsFunc(r.Events, func(e blackbox.Event) bool { return e.Kind == blackbox.Done })
	})
}

func boxesOf(run string) (boxes []blackbox.Recording) {
	if dir, err := BoxFolder(run); err == nil {
		boxes, _, _, _ = blackbox.ReadFolder(dir)
	}
	return boxes
}

// anyLives reports whether any box in dir belongs to a running process.
func anyLives(dir string) bool {
	boxes, _, _, _ := blackbox.ReadFolder(dir)
	return slices.ContainsFunc(boxes, func(r blackbox.Recording) bool { return Lives(r.Header) })
}

// Lives reports whether the process that a box belongs to runs on this host.
func Lives(h blackbox.Header) bool {
	return h.Boot == blackbox.Boot() && proc.Process{PID: h.PID, Start: h.Start}.Lives()
}

func IsFolder(name string) bool {
	st, err := os.Stat(name)
	return err == nil && st.IsDir()
}

// Log rotation: the size of one file, and the number of older files kept.
const (
	logMegabytes = 64
	logBackups   = 3
)

// DefaultOutput, as the dir of OpenLog, selects the default folder.
const DefaultOutput = "-"

// logFolder returns the default folder for the output of a run.
func logFolder(run string) (string, error) {
	state, err := xdg.State()
	return filepath.Join(state, "ringrun", run), err
}

// OpenLog opens the rotating log file for the stdout and stderr of one worker, and returns its name.
// A full disk is not an error: the worker starts, and the file is created when there is room.
func OpenLog(dir, run string, worker int) (io.WriteCloser, string, error) {
	if dir == DefaultOutput {
		var err error
		if dir, err = logFolder(run); err != nil {
			return nil, "", fmt.Errorf("create the output directory: %w", err)
		}
	}
	name := filepath.Join(dir, fmt.Sprintf("worker-%d.log", worker))
	// The logger opens its file lazily, so open it once here to report errors early.
	if err := xdg.Make(dir); err != nil && !isFull(err) {
		return nil, "", fmt.Errorf("create the output directory: %w", err)
	}
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err == nil {
		f.Close()
	} else if !isFull(err) && !errors.Is(err, fs.ErrNotExist) { // ErrNotExist: no room for the folder
		return nil, "", fmt.Errorf("create the output file: %w", err)
	}
	return &lumberjack.Logger{Filename: name, MaxSize: logMegabytes, MaxBackups: logBackups}, name, nil
}

// isFull reports whether an error means that the disk or the quota is full.
func isFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// WriteFile replaces a file atomically by one that only this user can read.
func WriteFile(name string, text []byte) error {
	return writeFile(name, text, func(*os.File) error { return nil })
}

// writeFile is WriteFile, and calls written before the new file takes the name.
func writeFile(name string, text []byte, written func(*os.File) error) error {
	return atomicfile.Replace(name, func(f *os.File) error {
		_, err := f.Write(text)
		return errors.Join(err, written(f))
	})
}

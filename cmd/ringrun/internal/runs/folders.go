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
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/xdg"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"gopkg.in/natefinch/lumberjack.v2"
)

// BoxFolder returns the folder in which the workers of a run keep their black boxes on this host, for
// ringrun autopsy. This file also has the files of -output and -detach, which lie beside it.
func BoxFolder(run string) (string, error) {
	dir, err := logFolder(run)
	return filepath.Join(dir, BoxesDir), err
}

// BoxesDir is where the black boxes of a run are, beside what -detach keeps of its
// output.
const BoxesDir = "boxes"

// keptRuns is how many runs keep their boxes: one is a quarter of a megabyte.
const keptRuns = 10

// BoxesFor makes the folder for the boxes of a run, and removes those of old runs. Without a home it
// returns "": boxes are in memory then.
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
	return dir
}

// NoBoxes says why a run cannot keep black boxes although this user has a home; otherwise "".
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

// BoxFolders lists the folders of all runs, the newest first.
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

// StepsOf returns how many steps a run has made, as far as the black boxes of its peers on this
// host know.
func StepsOf(run string) (steps uint64) {
	for _, r := range boxesOf(run) {
		if Lives(r.Header) {
			steps = max(steps, r.Gauge.Step)
		}
	}
	return steps
}

// Done reports whether the black box of a peer on this host says that the run is complete.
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

// anyLives reports whether a peer that writes in a folder still runs.
func anyLives(dir string) bool {
	boxes, _, _, _ := blackbox.ReadFolder(dir)
	return slices.ContainsFunc(boxes, func(r blackbox.Recording) bool { return Lives(r.Header) })
}

// Lives reports whether the process that a box belongs to runs on this host.
func Lives(h blackbox.Header) bool {
	return h.Boot == blackbox.Boot() && proc.Process{PID: h.PID, Start: h.Start}.Lives()
}

// IsFolder reports whether there is a folder of that name.
func IsFolder(name string) bool {
	st, err := os.Stat(name)
	return err == nil && st.IsDir()
}

// The output of a worker is kept in files of this size, the newest few.
const (
	logMegabytes = 64
	logBackups   = 3
)

// DefaultOutput stands for the folder that logFolder chooses.
const DefaultOutput = "-"

// logFolder is where the output of a run is kept if the user names no folder.
func logFolder(run string) (string, error) {
	state, err := xdg.State()
	return filepath.Join(state, "ringrun", run), err
}

// OpenLog opens the file for the output of one worker. Both its streams go there, line by line, and it is
// rotated when it has grown large. A full disk is no error: the worker starts, and the file begins when
// there is room.
func OpenLog(dir, run string, worker int) (io.WriteCloser, string, error) {
	if dir == DefaultOutput {
		var err error
		if dir, err = logFolder(run); err != nil {
			return nil, "", fmt.Errorf("a folder for the output: %w", err)
		}
	}
	name := filepath.Join(dir, fmt.Sprintf("worker-%d.log", worker))
	// The logger opens its file late; what is wrong with it shall show now.
	if err := xdg.Make(dir); err != nil && !isFull(err) {
		return nil, "", fmt.Errorf("a folder for the output: %w", err)
	}
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err == nil {
		f.Close()
	} else if !isFull(err) && !errors.Is(err, fs.ErrNotExist) { // there was no room for the folder
		return nil, "", fmt.Errorf("a file for the output: %w", err)
	}
	return &lumberjack.Logger{Filename: name, MaxSize: logMegabytes, MaxBackups: logBackups}, name, nil
}

// isFull reports whether an error means that the disk or the quota is full.
func isFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// WriteFile replaces a file atomically by one that only this user can read.
func WriteFile(name string, text []byte) error {
	f, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".new") // mode 0600
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		os.Remove(f.Name())
	}
	return err
}

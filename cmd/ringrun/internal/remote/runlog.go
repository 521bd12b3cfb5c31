package remote

import (
	"context"
	"encoding/json"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// A RunLog is a file with the times at which workers ran in a directory of this host. It tells their results from the
// user's files, also after a crash: a result was last changed during a run.
type RunLog struct {
	file string
	runs []period
	stop func() // ends the renewal of the last period
}

type period struct {
	From, To time.Time
	// Project is the launcher's working directory. Earlier releases leave it empty.
	Project string `json:",omitempty"`
}

const (
	mostRuns = 10000

	// A run is logged a little ahead, again and again, so that it ends soon after an agent that is killed.
	renewEvery = 10 * time.Second
)

// readRunLog returns the log of a directory. If that is lost, results count as the user's files.
func readRunLog(dir string) *RunLog {
	path, err := (&Project{Root: dir}).statePath()
	if err != nil {
		return new(RunLog)
	}

	l := &RunLog{file: path + ".runs"}
	if text, err := os.ReadFile(l.file); err == nil {
		_ = json.Unmarshal(text, &l.runs)
	}
	return l
}

// LogRun adds a run to the log of a directory, from now until Close. project is the launcher's working directory.
func LogRun(dir, project string) *RunLog {
	l := readRunLog(dir)
	now := time.Now()
	if n := len(l.runs); n > 0 && (l.runs[n-1].To.IsZero() || l.runs[n-1].To.After(now)) {
		l.runs[n-1].To = now // its agent was killed
	}
	l.runs = append(l.runs[max(len(l.runs)-mostRuns, 0):], period{From: now, Project: project})
	l.endIn(2 * renewEvery)

	ctx, cancel := context.WithCancel(context.Background())
	var renewing sync.WaitGroup
	renewing.Go(func() {
		for range proc.Ticks(ctx, renewEvery) {
			l.endIn(2 * renewEvery)
		}
	})
	l.stop = func() {
		cancel()
		renewing.Wait()
	}
	return l
}

// OtherProject returns the project that has last worked in the directory, apart from that of the present run; or "".
func (l *RunLog) OtherProject() string {
	own := l.runs[len(l.runs)-1].Project
	for _, run := range slices.Backward(l.runs) {
		if run.Project != own && run.Project != "" {
			return run.Project
		}
	}
	return ""
}

// Close records that the workers have ended.
func (l *RunLog) Close() {
	l.stop()
	l.endIn(0)
}

// endIn writes the log with an end for the present run.
func (l *RunLog) endIn(wait time.Duration) {
	if l.file == "" {
		return
	}
	runs := slices.Clone(l.runs)
	runs[len(runs)-1].To = time.Now().Add(wait)
	_ = writeJSON(l.file, runs)
}

// hasRunOf reports whether the log has a run that was started in a project's root, or below it.
func (l *RunLog) hasRunOf(root string) bool {
	return slices.ContainsFunc(l.runs, func(p period) bool { return isWithin(p.Project, root) })
}

// wrote reports whether a file was changed during an earlier run.
func (l *RunLog) wrote(path string) bool {
	_, isResult := l.writer(path)
	return isResult
}

// wroteForAnother is wrote for the runs that were not started in a project's root, or below it.
func (l *RunLog) wroteForAnother(path, root string) bool {
	run, isResult := l.writer(path)
	return isResult && !isWithin(run.Project, root)
}

// writer returns the run during which a file was last changed. It uses the ctime, which rsync and cp cannot preserve.
func (l *RunLog) writer(path string) (run period, found bool) {
	var info unix.Stat_t
	if len(l.runs) == 0 || unix.Stat(path, &info) != nil {
		return period{}, false
	}

	changed := time.Unix(info.Ctim.Unix())
	for _, run := range l.runs {
		if changed.After(run.From) && changed.Before(run.To) {
			return run, true
		}
	}
	return period{}, false
}

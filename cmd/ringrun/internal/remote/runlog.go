package remote

import (
	"encoding/json"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// A runLog is a file with the times at which workers of a project ran on this host. It tells their results from the
// user's files, also after a crash: a result was last changed during a run.
type runLog struct {
	file string
	runs []period
}

type period struct{ From, To time.Time }

const mostRuns = 10000

// openRunLog reads the log, and adds a run that begins now. If the log is lost, results count as the user's files.
func openRunLog(file string) *runLog {
	l := &runLog{file: file}
	if text, err := os.ReadFile(file); err == nil {
		_ = json.Unmarshal(text, &l.runs)
	}

	now := time.Now()
	if n := len(l.runs); n > 0 && l.runs[n-1].To.IsZero() {
		l.runs[n-1].To = now // its agent was killed
	}
	l.runs = append(l.runs[max(len(l.runs)-mostRuns, 0):], period{From: now})
	l.save()
	return l
}

// Leave records that the workers have ended.
func (p Place) Leave() {
	if l := p.runs; l != nil {
		l.runs[len(l.runs)-1].To = time.Now()
		l.save()
	}
}

func (l *runLog) save() { _ = writeJSON(l.file, l.runs) }

// wrote reports whether a file was changed during an earlier run. It uses the ctime, which rsync and cp cannot preserve.
func (l *runLog) wrote(path string) bool {
	var info unix.Stat_t
	if unix.Stat(path, &info) != nil {
		return false
	}
	changed := time.Unix(info.Ctim.Unix())
	return slices.ContainsFunc(l.runs, func(p period) bool { return changed.After(p.From) && changed.Before(p.To) })
}

package remote

import (
	"context"
	"encoding/json"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"golang.org/x/sys/unix"
)

// A runLog is a file with the times at which workers of a project ran on this host. It tells their results from the
// user's files, also after a crash: a result was last changed during a run.
type runLog struct {
	file string
	runs []period
	stop func() // ends the renewal of the last period
}

type period struct{ From, To time.Time }

const (
	mostRuns = 10000

	// A run is logged a little ahead, again and again, so that it ends soon after an agent that is killed.
	renewEvery = 10 * time.Second
)

// openRunLog reads the log, and adds a run that begins now. If the log is lost, results count as the user's files.
func openRunLog(file string) *runLog {
	l := &runLog{file: file}
	if text, err := os.ReadFile(file); err == nil {
		_ = json.Unmarshal(text, &l.runs)
	}

	now := time.Now()
	if n := len(l.runs); n > 0 && (l.runs[n-1].To.IsZero() || l.runs[n-1].To.After(now)) {
		l.runs[n-1].To = now // its agent was killed
	}
	l.runs = append(l.runs[max(len(l.runs)-mostRuns, 0):], period{From: now})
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

// Leave records that the workers have ended.
func (p Place) Leave() {
	if p.copy != nil {
		p.copy.held.Close() // harmless if there is none
	}
	if l := p.runs; l != nil {
		l.stop()
		l.endIn(0)
	}
}

// endIn writes the log with an end for the present run.
func (l *runLog) endIn(wait time.Duration) {
	runs := slices.Clone(l.runs)
	runs[len(runs)-1].To = time.Now().Add(wait)
	_ = writeJSON(l.file, runs)
}

// wrote reports whether a file was changed during an earlier run. It uses the ctime, which rsync and cp cannot preserve.
func (l *runLog) wrote(path string) bool {
	var info unix.Stat_t
	if unix.Stat(path, &info) != nil {
		return false
	}
	changed := time.Unix(info.Ctim.Unix())
	return slices.ContainsFunc(l.runs, func(p period) bool { return changed.After(p.From) && changed.Before(p.To) })
}

package runs

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// Each worker leaves a black box, copies of its neighbours' boxes, an exit record and perhaps a log. A run that keeps
// replacing workers keeps these files only for the first workers that have ended, and for the newest.

const (
	// keptFirst is the number of workers whose files stay because they have ended first.
	keptFirst = 8
	// keptNewest is how many workers must both start and end after the end of another, before the files of that one are
	// removed. So the cause of a failure stays, however many workers it takes along.
	keptNewest = 16
	// keptLogBytes is the total size up to which no log is removed, since logs may hold results.
	keptLogBytes = (logBackups + 1) * logMegabytes << 20

	// boxHeadBytes is the part of a black box before its events.
	boxHeadBytes = 4096
)

// workerFiles describes the files of one worker in a box folder.
type workerFiles struct {
	id         string
	boxes      []boxFile // its own, and the copies that it has kept
	exitRecord string
	number     int // known only with exitRecord

	// began and lastSeen are in Unix nanoseconds. A live worker on another host with the same disk was seen just now.
	began, lastSeen int64
	isRunning       bool
}

// A boxFile is a black box or a copy, with the peer that it is about.
type boxFile struct{ name, peer string }

// pruneWorkers removes the files of outdated workers. It ignores errors, since other processes may do the same.
func pruneWorkers(dir string) {
	workers, incomplete := readWorkerFiles(dir)
	for _, name := range incomplete {
		if info, err := os.Stat(name); err == nil && time.Since(info.ModTime()) > time.Minute {
			os.Remove(name) // its writer was killed while it created the file
		}
	}

	old := outdated(workers)
	for _, w := range old {
		for _, box := range w.boxes {
			os.Remove(box.name)
		}
		w.boxes = nil
	}

	// A copy without an exit record would look like the loss of a host.
	hasCopy := map[string]bool{}
	for _, w := range workers {
		for _, box := range w.boxes {
			hasCopy[box.peer] = true
		}
	}
	for _, w := range old {
		if w.exitRecord != "" && !hasCopy[w.id] {
			pruneLog(filepath.Dir(dir), w)
			os.Remove(w.exitRecord)
		}
	}
}

// readWorkerFiles sorts the files in dir by worker. incomplete names the boxes that have no header.
func readWorkerFiles(dir string) (_ []*workerFiles, incomplete []string) {
	workers := map[string]*workerFiles{}
	worker := func(id string) *workerFiles {
		if workers[id] == nil {
			workers[id] = &workerFiles{id: id}
		}
		return workers[id]
	}

	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		name := filepath.Join(dir, entry.Name())
		switch filepath.Ext(name) {
		case blackbox.Suffix:
			if box, err := readBoxHead(name); err == nil {
				worker(cmp.Or(box.Header.Keeper, box.Header.ID)).addBox(name, box)
			} else if errors.Is(err, blackbox.ErrNoBox) {
				incomplete = append(incomplete, name)
			}
		case ".end":
			var end blackbox.End
			if text, err := os.ReadFile(name); err == nil && json.Unmarshal(text, &end) == nil {
				worker(end.ID).addExit(name, end)
			}
		}
	}
	return slices.Collect(maps.Values(workers)), incomplete
}

func readBoxHead(name string) (blackbox.Recording, error) {
	file, err := os.Open(name)
	if err != nil {
		return blackbox.Recording{}, err
	}
	defer file.Close()

	head, err := io.ReadAll(io.LimitReader(file, boxHeadBytes))
	if err != nil {
		return blackbox.Recording{}, err
	}
	return blackbox.Parse(head)
}

func (w *workerFiles) addBox(name string, box blackbox.Recording) {
	w.boxes = append(w.boxes, boxFile{name, box.Header.ID})
	w.lastSeen = max(w.lastSeen, box.Header.Began, box.Gauge.Time)
	if box.Header.Keeper == "" {
		w.began = cmp.Or(w.began, box.Header.Began)
		w.isRunning = Lives(box.Header)
	}
}

func (w *workerFiles) addExit(name string, end blackbox.End) {
	w.exitRecord = name
	w.number = end.Worker
	w.began = end.Began
	w.lastSeen = max(w.lastSeen, end.Time)
}

// outdated returns the workers whose files are no longer kept.
func outdated(workers []*workerFiles) []*workerFiles {
	ended := slices.DeleteFunc(slices.Clone(workers), func(w *workerFiles) bool { return w.isRunning })
	if len(ended) <= keptFirst+keptNewest {
		return nil
	}

	slices.SortFunc(ended, func(a, b *workerFiles) int { return cmp.Compare(a.began, b.began) })
	limit := ended[len(ended)-keptNewest].began

	slices.SortFunc(ended, func(a, b *workerFiles) int { return cmp.Compare(a.lastSeen, b.lastSeen) })
	return slices.DeleteFunc(ended[keptFirst:], func(w *workerFiles) bool { return w.lastSeen >= limit })
}

// pruneLog removes the log of a worker from the default folder of its run, if the logs there exceed keptLogBytes.
func pruneLog(dir string, w *workerFiles) {
	// Output may still arrive for a moment after the exit.
	closed := time.Unix(0, w.lastSeen).Add(proc.KillWait)

	var total int64
	var names []string
	prefix := fmt.Sprint("worker-", w.number)
	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil {
			continue
		}
		total += info.Size()

		// A replacement that an agent has started continues the log.
		isOwn := entry.Name() == prefix+".log" || strings.HasPrefix(entry.Name(), prefix+"-")
		if isOwn && !info.ModTime().After(closed) {
			names = append(names, entry.Name())
		}
	}

	if total > keptLogBytes {
		for _, name := range names {
			os.Remove(filepath.Join(dir, name))
		}
	}
}

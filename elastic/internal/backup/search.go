// Package backup finds out which files a run has written, and keeps a second copy of the saved ones on another host.
//
//	record.go       what the processes of a host have written, and which saved files the host has
//	watch_linux.go  how a Go program learns of its own writes
//	evidence.go     decides which files are the run's, for backups and for ringrun attach
//	unreported.go   adds the files that a save's child process has derived from reported ones
//	search.go       lists the files below some folders
//	sender.go       chooses which saved files to keep, and sends them
//	store.go        receives them
//	repair.go       copies them again when hosts have left
//
// "Which files are the run's" in docs/run/checkpoints.md has the rules, which are the same for Python and Go. Linux reports
// the writes of the process that saves, also those of C++ or Rust, in the nearest mostFolders directories and in new ones.
// A Go program may lack reports for the moment before it exits. The search for other changed files comes to large directories last.
package backup

import (
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const (
	// mostEntries is how many entries of one folder are looked at. A data set may have millions.
	mostEntries = 2000
	// A folder with more than manyEntries is likely to hold a data set. Its entries come last, so that they hide no result.
	manyEntries = 100
)

// Files yields the regular files at and below some roots, the nearest first, as far as it gets by the deadline. It skips
// hidden ones. The first root is the working directory, whose own entries it always reads.
func Files(roots []string, deadline time.Time) iter.Seq2[string, fs.FileInfo] {
	return walk(roots, deadline, mostEntries)
}

// walk is Files with a limit on the entries of a folder, or -1 for none.
func walk(roots []string, deadline time.Time, entries int) iter.Seq2[string, fs.FileInfo] {
	return func(yield func(string, fs.FileInfo) bool) {
		seen := map[string]bool{}
		queue := slices.Clone(roots)
		near := len(roots) // the entries of the queue that are read however long that takes
		var later []string

		for i := 0; i < len(queue)+len(later) && (i < near || time.Now().Before(deadline)); i++ {
			if i == len(queue) {
				queue, later = append(queue, later[0]), later[1:]
			}
			path := queue[i]
			stat := os.Lstat
			if i < len(roots) {
				stat = os.Stat
			}
			info, err := stat(path)
			if err != nil || seen[path] {
				continue
			}
			seen[path] = true

			if info.Mode().IsRegular() && !yield(path, info) {
				return
			}
			if info.IsDir() {
				var paths []string
				some, _ := someEntries(path, entries)
				for _, entry := range some {
					paths = append(paths, filepath.Join(path, entry.Name()))
				}
				if i > 0 && len(paths) > manyEntries {
					later = append(later, paths...)
				} else {
					queue = append(queue, paths...)
				}
			}
			if i == 0 {
				near = len(queue)
			}
		}
	}
}

// someEntries reads at most so many entries of a folder, and drops the hidden ones. isFull is set if there may be more.
func someEntries(dir string, most int) (entries []fs.DirEntry, isFull bool) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, false
	}
	defer f.Close()

	entries, _ = f.ReadDir(most) // those before an error will do
	isFull = len(entries) == most
	return slices.DeleteFunc(entries, func(entry fs.DirEntry) bool { return isHidden(entry.Name()) }), isFull
}

func isHidden(name string) bool { return strings.HasPrefix(name, ".") || name == "__pycache__" }

// NameOf returns the path of a file from the working directory dir or, if it is outside of that, from the root.
func NameOf(path, dir string) string {
	name, isInside := below(dir, path)
	if !isInside {
		return strings.TrimPrefix(path, "/")
	}
	return name
}

// Package backup finds out which files a run has written, and keeps a second copy of the saved ones on another host.
//
//	record.go       what the processes of a host have written, and which saved files the host has
//	watch_linux.go  how a Go program learns of its own writes
//	evidence.go     decides which files are the run's, for backups and for ringrun attach
//	search.go       lists the files below some folders
//	sender.go       chooses which saved files to keep, and sends them
//	store.go        receives them
//	repair.go       copies them again when hosts have left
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

// mostEntries is how many entries of one folder are looked at. A data set may have millions.
const mostEntries = 2000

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

		for i := 0; i < len(queue) && (i < near || time.Now().Before(deadline)); i++ {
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
				for _, entry := range someEntries(path, entries) {
					queue = append(queue, filepath.Join(path, entry.Name()))
				}
			}
			if i == 0 {
				near = len(queue)
			}
		}
	}
}

func someEntries(dir string, most int) []fs.DirEntry {
	f, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer f.Close()

	entries, _ := f.ReadDir(most) // those before an error will do
	return slices.DeleteFunc(entries, func(entry fs.DirEntry) bool { return isHidden(entry.Name()) })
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

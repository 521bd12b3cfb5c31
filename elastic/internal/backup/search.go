// Package backup keeps a second copy of the files that a program has saved, on another host of its run.
//
//	search.go  finds the files that were written during a save
//	sender.go  chooses which of them to keep, and sends them
//	store.go   receives them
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
				queue = append(queue, someEntries(path)...)
			}
			if i == 0 {
				near = len(queue)
			}
		}
	}
}

func someEntries(dir string) (paths []string) {
	f, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer f.Close()

	names, _ := f.Readdirnames(mostEntries) // those before an error will do
	for _, name := range names {
		if !strings.HasPrefix(name, ".") && name != "__pycache__" {
			paths = append(paths, filepath.Join(dir, name))
		}
	}
	return paths
}

// NameOf returns the path of a file from the working directory dir or, if it is outside of that, from the root.
func NameOf(path, dir string) string {
	name, err := filepath.Rel(dir, path)
	if err != nil || !filepath.IsLocal(name) {
		return strings.TrimPrefix(path, "/")
	}
	return name
}

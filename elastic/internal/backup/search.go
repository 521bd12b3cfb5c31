// Package backup finds out which files a run has written, and keeps a second copy of the saved ones on another host.
//
//	record.go       what the processes of a host have written, and which saved files the host has
//	watch_linux.go  how a Go program learns of its own writes
//	evidence.go     decides which files are the run's, for backups and for ringrun attach
//	unreported.go   adds the files of a save that no process could report, such as those of a child process
//	search.go       lists the files below some folders
//	sender.go       chooses which saved files to keep, and sends them
//	store.go        receives them
//	repair.go       copies them again when hosts have left
//
// # The files of a save
//
// Python and Go have the same rules:
//
//   - For the process that saves, also in C++ or Rust, the files that Linux reports it to have written. Reports cover the
//     nearest mostFolders directories where the launcher looks, and new ones.
//   - For a child process that the save starts and waits for, the files whose last change was while the children of that
//     save ran.
//   - Where Linux gives no reports, the files whose last change was during the save. That is in the other
//     directories, before Linux 5.13, and where a container or a file system does not allow fanotify.
//
// The search for the last two kinds stops within a second, and comes to large directories last.
//
// # Files that count at any time
//
//   - For Python, also as a child process: files that it opens for writing or renames; those of torch.save, torch.export,
//     torch.package, TorchScript, safetensors, tokenizers, h5py and cv2.imwrite; single Parquet files of pyarrow and
//     pandas; and new SQLite databases.
//   - For a command that Python starts: new files among its arguments, and the target of >, -o, cp or mv.
//   - For Go: the file of WriteSafetensors, and those that Linux reports the process to have written. There are no reports
//     for child processes, before the program joins, and perhaps in the moment before it exits.
//   - For Go without reports, and for shell scripts: files and new directories on the command line, and files whose name
//     has an extension and occurs in the program, such as model.gob. These count whichever process has changed them.
//   - For any program: a file on the command line that did not exist at the start.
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

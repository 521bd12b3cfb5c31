package kept

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/atomicfile"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// Saves are copies of what an earlier run has saved last. A resumed program that has forgotten its best loss replaces its
// best model by a worse one. The copies are hidden while it trains, since it may list its folders.
type Saves struct {
	mu    sync.Mutex
	paths []string // of the originals
}

// The files of the last keptSaves saves are copied, and those of earlier ones until there are keptBytes.
const (
	keptSaves = 4
	keptBytes = 1 << 30
)

func hiddenName(path string) string {
	return filepath.Join(filepath.Dir(path), "."+filepath.Base(path)+".ringrun-earlier")
}

// Copy copies the files that runs with this -checkpoint have saved. It returns what Reveal would, for the copies of a run
// whose agent was killed.
func (s *Saves) Copy(written datafiles.Written, checkpoint string) (revealed []string, err error) {
	var all []string
	for path, result := range written {
		if result.Checkpoint == checkpoint && !result.Saved.IsZero() {
			all = append(all, path)
		}
	}
	slices.SortFunc(all, func(a, b string) int { return written[b].Saved.Compare(written[a].Saved) })

	s.mu.Lock()
	defer s.mu.Unlock()
	saves, bytes := 0, int64(0)
	var last time.Time
	for _, path := range all {
		if name := reveal(path); name != "" {
			revealed = append(revealed, name)
		}
		info, err := os.Stat(path)
		if err != nil || !info.Mode().IsRegular() {
			continue
		}

		if saved := written[path].Saved; !saved.Equal(last) {
			if saves >= keptSaves && bytes >= keptBytes {
				break
			}
			saves++
			last = saved
		}
		bytes += info.Size()
		if err := copyFile(path, hiddenName(path), info); err != nil {
			return revealed, fmt.Errorf("the resumed run may replace %s, and no copy of it can be kept: %w; make room, or move that file", path, err)
		}
		s.paths = append(s.paths, path)
	}
	return revealed, nil
}

func copyFile(from, to string, info os.FileInfo) error {
	original, err := os.Open(from)
	if err != nil {
		return err
	}
	defer original.Close()

	return atomicfile.Replace(to, func(file *os.File) error {
		_, err := io.Copy(file, original)
		return errors.Join(err, file.Chmod(info.Mode().Perm()), file.Sync(), os.Chtimes(file.Name(), time.Time{}, info.ModTime()))
	})
}

// Reveal gives the copies of the files that have been replaced their visible names, and returns these.
func (s *Saves) Reveal() (revealed []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, path := range s.paths {
		if name := reveal(path); name != "" {
			revealed = append(revealed, name)
		}
	}
	return revealed
}

// reveal returns "" if there is no copy, or the file is as it was.
func reveal(path string) (name string) {
	copied, err := os.Stat(hiddenName(path))
	if err != nil {
		return ""
	}
	present, err := os.Stat(path)
	isUntouched := err == nil && present.Size() == copied.Size() && present.ModTime().Equal(copied.ModTime())
	if isUntouched || areEqual(path, hiddenName(path)) {
		return ""
	}

	name = freeName(path)
	if os.Rename(hiddenName(path), name) != nil {
		return hiddenName(path)
	}
	return name
}

// Close removes the copies of the files that are as they were.
func (s *Saves) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, path := range s.paths {
		if reveal(path) == "" {
			os.Remove(hiddenName(path))
		}
	}
	s.paths = nil
}

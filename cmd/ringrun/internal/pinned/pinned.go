// Package pinned keeps the contents of files that a run needs for weeks, such as executables, while the user rebuilds,
// upgrades or deletes them.
//
// A File holds the original open. Linkers and installers replace a file by a new one, so the old contents stay readable,
// and are copied into the cache only when they are needed. If the file was overwritten in place, they are lost.
package pinned

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/atomicfile"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
	"github.com/zeebo/xxh3"
)

// A File is the contents that a path had when it was opened. It stays open until it is garbage.
type File struct {
	path string
	file *os.File // nil if the user may execute the file, but not read it
	info os.FileInfo
	sum  func() string

	copying sync.Mutex
	lock    *os.File // keeps the copy in the cache; guarded by copying
}

// Open pins a file.
func Open(path string) (*File, error) {
	f, err := open(path)
	if err == nil {
		f.sum() // before the file can be overwritten
	}
	return f, err
}

// Self returns the executable of this process. That cannot be overwritten while it runs, so no start waits for its checksum.
var Self = sync.OnceValues(func() (*File, error) {
	path, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find the ringrun executable: %w", err)
	}
	return open(path)
})

// Executable is os.Executable for a process that may outlast an upgrade.
func Executable() (string, error) {
	self, err := Self()
	if err != nil {
		return "", err
	}
	return self.Path()
}

func open(path string) (f *File, err error) {
	f = &File{path: path}
	f.sum = sync.OnceValue(func() string { return checksum(f.contents()) })

	f.file, err = os.Open(path)
	switch {
	case errors.Is(err, os.ErrPermission):
		f.info, err = os.Stat(path)
	case err == nil:
		f.info, err = f.file.Stat()
	}
	if err != nil {
		return nil, err
	}
	return f, nil
}

// Original returns the path at which the file was opened.
func (f *File) Original() string { return f.path }

// Sum returns the checksum of the pinned contents.
func (f *File) Sum() string { return f.sum() }

// IsScript reports whether the file names an interpreter.
func (f *File) IsScript() bool {
	head := make([]byte, 2)
	_, err := f.file.ReadAt(head, 0)
	return err == nil && string(head) == "#!"
}

// IsInPlace reports whether the original path has the pinned contents.
func (f *File) IsInPlace() bool {
	now, err := os.Stat(f.path)
	if err != nil || now.Size() != f.info.Size() {
		return false
	}
	isUntouched := os.SameFile(now, f.info) && now.ModTime().Equal(f.info.ModTime())
	return isUntouched || f.isAt(f.path)
}

// Path returns a path that has the pinned contents now: the original one if possible, and otherwise that of a copy.
func (f *File) Path() (string, error) {
	if f.IsInPlace() {
		return f.path, nil
	}

	path, err := f.copy()
	if err != nil {
		return "", fmt.Errorf("%w (no copy of the run's version: %w)", Changed(f.path), err)
	}
	return path, nil
}

func (f *File) copy() (string, error) {
	f.copying.Lock()
	defer f.copying.Unlock()

	top, err := Folder()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(top, f.Sum())
	if err := xdg.Make(dir); err != nil {
		return "", err
	}
	f.lock.Close() // the user may have emptied the cache since
	f.lock = Hold(dir)

	path := filepath.Join(dir, filepath.Base(f.path))
	if f.isAt(path) {
		return path, nil
	}

	// A child that is forked meanwhile would hold the copy open for writing, and then it could not be executed.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return path, atomicfile.Replace(path, func(to *os.File) error {
		if _, err := io.Copy(to, f.contents()); err != nil {
			return err
		}
		if !f.isAt(to.Name()) {
			return errors.New("it was overwritten")
		}
		return to.Chmod(0o700)
	})
}

func (f *File) contents() io.Reader { return io.NewSectionReader(f.file, 0, math.MaxInt64) }

func (f *File) isAt(path string) bool { return f.Sum() != "" && SumOf(path) == f.Sum() }

// SumOf returns the checksum that a file has now, or "" if it cannot be read.
func SumOf(path string) string {
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()
	return checksum(file)
}

// checksum only has to notice accidents. SHA-256 of an executable would take longer than the rest of a start.
func checksum(r io.Reader) string {
	hash := xxh3.New()
	if _, err := io.Copy(hash, r); err != nil {
		return ""
	}
	return fmt.Sprintf("%016x", hash.Sum64())
}

// Changed returns the error for a file that no longer has the run's contents.
func Changed(path string) error {
	how := "has changed"
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		how = "was removed"
	}
	return fmt.Errorf("%s %s since the run began, and all workers must run the same code: restore the file, or stop the run and start it again", path, how)
}

// Folder returns the cache of copies. Each has a subfolder, named by its checksum.
func Folder() (string, error) {
	cache, err := xdg.Cache()
	return filepath.Join(cache, "ringrun", "pinned"), err
}

// LockName is the file in a cached folder on which its users hold a shared lock. Its mtime is the time of the last use.
const LockName = ".used"

// Hold protects a cached folder from pruning until the result is closed. It returns nil if the folder cannot be written,
// and so cannot be pruned either.
func Hold(dir string) *os.File {
	f, err := os.OpenFile(filepath.Join(dir, LockName), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil
	}
	filelock.Share(f)
	return f
}

package remote

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
)

// Eviction from the cache of executables that ship.go copies to a host. Each file has a folder named by its
// hash; the least recently used folders are removed, except those that a running agent has locked.

// UseCached locks the folders of files until release is called, and prunes the rest of the cache in the
// background. The agent calls it when it starts. The first file is the executable. The archives of a project among the
// others are then removed, unless another agent has locked them.
func UseCached(files []string) (release func()) {
	held := holdCached(files)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if len(held) > 0 {
			_ = PruneCache(filepath.Dir(filepath.Dir(held[0].Name())), time.Now(), cacheDays, cacheBytes) // best effort
		}
		if copies, err := pinned.Folder(); err == nil {
			_ = PruneCache(copies, time.Now(), cacheDays, cacheBytes)
		}
	}()
	return func() {
		<-done
		for _, f := range held {
			f.Close()
		}
		for i, file := range files {
			if i > 0 && IsCached(file) && filepath.Ext(file) == ".tar" {
				_, _ = cached{dir: filepath.Dir(file)}.remove() // otherwise it is pruned later
			}
		}
	}
}

const (
	cacheDays  = 14 * 24 * time.Hour // entries unused for this long are removed
	cacheBytes = 2 << 30             // then the oldest, down to this size
	freshTime  = time.Hour           // newer entries always stay: a launcher may be about to start them
)

const (
	lockName   = pinned.LockName
	goneSuffix = ".gone" // of a folder that is being removed
)

var hashName = regexp.MustCompile(`^[0-9a-f]{16}([0-9a-f]{48})?$`)

// IsCached reports whether a file is a copy in a host's cache, where its path stands for its contents.
func IsCached(file string) bool {
	folder := filepath.Base(filepath.Dir(file))
	return len(folder) == 2*sha256.Size && hashName.MatchString(folder)
}

func holdCached(files []string) (held []*os.File) {
	for _, name := range files {
		dir := filepath.Dir(name)
		if !hashName.MatchString(filepath.Base(dir)) {
			continue
		}
		if f := pinned.Hold(dir); f != nil {
			held = append(held, f)
		}
	}
	return held
}

type cached struct {
	dir  string
	used time.Time
	size int64
}

// PruneCache removes the entries unused for longer than keep, and then the oldest until at most limit bytes
// are left. It spares entries that are locked or were used within freshTime.
func PruneCache(dir string, now time.Time, keep time.Duration, limit int64) error {
	all, err := readCache(dir)
	if err != nil {
		return err
	}
	slices.SortFunc(all, func(a, b cached) int { return cmp.Compare(b.used.UnixNano(), a.used.UnixNano()) })
	var total int64
	var errs error
	for _, c := range all { // newest first
		total += c.size
		age := now.Sub(c.used)
		if age > max(keep, freshTime) || age > freshTime && total > limit {
			gone, err := c.remove()
			if errs = errors.Join(errs, err); gone {
				total -= c.size
			}
		}
	}
	return errs
}

func readCache(dir string) ([]cached, error) {
	entries, err := os.ReadDir(dir)
	var all []cached
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), goneSuffix); ok && hashName.MatchString(name) {
			_ = os.RemoveAll(filepath.Join(dir, e.Name())) // its removal was interrupted, or is under way
		}
		if !e.IsDir() || !hashName.MatchString(e.Name()) {
			continue
		}
		c := cached{dir: filepath.Join(dir, e.Name())}
		_ = filepath.WalkDir(c.dir, func(_ string, d fs.DirEntry, err error) error {
			if err != nil {
				return nil // another process removes it
			}
			if st, err := d.Info(); err == nil {
				if st.ModTime().After(c.used) {
					c.used = st.ModTime()
				}
				if !d.IsDir() {
					c.size += st.Size()
				}
			}
			return nil
		})
		all = append(all, c)
	}
	return all, err
}

// remove deletes the folder, unless it is locked.
func (c cached) remove() (gone bool, err error) {
	f, err := os.OpenFile(filepath.Join(c.dir, lockName), os.O_CREATE|os.O_RDWR, 0o600)
	if errors.Is(err, fs.ErrNotExist) { // another process was faster
		return true, nil
	}
	if err != nil {
		return false, err
	}
	defer f.Close()
	if !filelock.IsUnused(f) {
		return false, nil
	}
	err = os.Rename(c.dir, c.dir+goneSuffix) // atomically, so that no launcher finds half of it
	if err == nil {
		err = os.RemoveAll(c.dir + goneSuffix)
	}
	return err == nil, err
}

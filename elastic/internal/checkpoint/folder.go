package checkpoint

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
)

// This file lists the checkpoints of a folder, and removes those that are no longer needed.

// stored is a checkpoint in a folder, as its file name describes it.
type stored struct {
	path    string
	lineage string
	steps   uint64
	begun   string // Lineage.Begun, once the header was read
}

// writable creates a folder if necessary, and returns an error if no file can be created in it.
func writable(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, ".try.*.tmp")
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// list returns the checkpoints in a folder, the most advanced first. A folder that
// does not exist has none.
func list(dir string) ([]stored, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	var all []stored
	for _, e := range entries {
		m := fileName.FindStringSubmatch(e.Name())
		if m == nil {
			continue
		}
		if steps, err := strconv.ParseUint(m[2], 10, 64); err == nil {
			all = append(all, stored{path: filepath.Join(dir, e.Name()), lineage: m[1], steps: steps})
		}
	}
	slices.SortFunc(all, func(a, b stored) int { return cmp.Compare(b.steps, a.steps) })
	return all, err
}

// prune removes all but the newest keep checkpoints up to h, and the temporary files of writers that died. It
// does not touch files of other lineages, or files that are more advanced than h, which no peer could use.
func prune(dir string, h Header, keep int) error {
	all, err := list(dir)
	if err != nil {
		return err
	}
	own := h.Lineage.ID()
	for _, s := range all {
		if s.lineage != own || s.steps > h.Steps {
			continue
		}
		if keep--; keep < 0 {
			err = errors.Join(err, remove(s.path))
		}
	}
	left, _ := filepath.Glob(filepath.Join(dir, "."+own+"-*.ckpt.*.tmp"))
	for _, path := range left {
		if filepath.Base(path) < "."+h.name() {
			err = errors.Join(err, remove(path))
		}
	}
	return errors.Join(err, pruneNotes(dir, h))
}

// remove removes a file, unless the writer of another host that shares the folder was faster.
func remove(path string) error {
	if err := os.Remove(path); !isGone(err) {
		return err
	}
	return nil
}

// isGone reports whether an error says that a file was removed. NFS reports that as a stale handle if it was open.
func isGone(err error) bool { return errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ESTALE) }

// overtaken returns the path of a later checkpoint of the same training in dir, or "".
func overtaken(dir string, h Header) string {
	all, _ := list(dir) // the caller has an error to report already
	for _, s := range all {
		if s.lineage == h.Lineage.ID() && s.steps > h.Steps {
			return s.path
		}
	}
	return ""
}

// removeAbandoned removes the temporary files of writers that have died, and reports whether there were any. A writer that
// lives has a lock on its file.
func removeAbandoned(dir string) (hasRemoved bool) {
	entries, _ := os.ReadDir(dir) // the caller has an error to report already
	for _, entry := range entries {
		if !temporaryName.MatchString(entry.Name()) {
			continue
		}

		file, err := os.OpenFile(filepath.Join(dir, entry.Name()), os.O_RDWR, 0)
		if err != nil {
			continue
		}
		if isAlone, err := lockAlone(file); isAlone || err != nil { // without locks, the writer that needs the room comes first
			hasRemoved = os.Remove(file.Name()) == nil || hasRemoved
		}
		file.Close()
	}
	return hasRemoved
}

// dispensable returns the checkpoints of a training that precede h, the oldest first, without the newest intact one.
func dispensable(dir string, h Header) (paths []string) {
	all, _ := list(dir) // likewise
	lineage := h.Lineage.ID()
	all = slices.DeleteFunc(all, func(s stored) bool { return s.lineage != lineage || s.steps >= h.Steps })

	hasIntact := false
	for _, s := range all {
		if !hasIntact {
			file, err := open(s.path)
			if err == nil {
				file.Close()
			}

			// A file that cannot be read at the moment may be the only intact one.
			hasIntact = err == nil
			if !errors.Is(err, ErrUnusable) {
				continue
			}
		}
		paths = append(paths, s.path)
	}
	slices.Reverse(paths)
	return paths
}

package scratch

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"golang.org/x/sys/unix"
)

const (
	maxCopyBytes = 4_000_000_000

	// minEntryBytes is the least that an entry counts toward maxCopyBytes, which thus limits their number too.
	minEntryBytes = 4096

	// minLinkBytes keeps scripts from being linked: Python would look for modules beside the original.
	minLinkBytes = 1 << 20
)

var errTooLarge = errors.New("more than " + console.Size(maxCopyBytes) + " would have to be copied")

// A plan maps original paths to the items that stand for them in the mirror.
type plan map[string]item

// An item is a symbolic link if it has a target, and otherwise a directory or a regular file.
type item struct {
	target string

	// unprotected marks a link through which a write can reach the folder.
	unprotected bool

	// mode and stamp describe the original.
	mode  fs.FileMode
	stamp stamp

	// clonable marks a file that can share its blocks with the original.
	clonable bool
}

// survey plans the mirror, or returns errTooLarge.
func (c *realCopy) survey(ctx context.Context) (plan, error) {
	items := c.planAncestors()
	sizes := map[string]int64{}   // by entry at the top of the folder
	clonable := map[uint64]bool{} // by device

	err := filepath.WalkDir(c.folder, func(path string, entry fs.DirEntry, err error) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		top, _, _ := strings.Cut(strings.TrimPrefix(path, c.folder+"/"), "/")
		if sizes[top] > maxCopyBytes {
			return fs.SkipDir
		}

		var next item
		if err == nil {
			next, err = c.planEntry(path, entry, clonable)
		}
		switch {
		case err == nil:
			items[path] = next
			sizes[top] += next.cost()
		case path == c.folder || !canLeaveOut(err):
			return err
		}

		if entry.IsDir() && !next.mode.IsDir() {
			return fs.SkipDir
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return items, checkSizes(sizes)
}

// planAncestors plans the directories above the folder, and links to their other entries.
func (c *realCopy) planAncestors() plan {
	items := plan{}
	for child := c.folder; child != "/"; child = filepath.Dir(child) {
		parent := filepath.Dir(child)
		entries, _ := os.ReadDir(parent) // some systems do not let users list /home
		for _, entry := range entries {
			path := filepath.Join(parent, entry.Name())
			target := path
			if entry.Type() == fs.ModeSymlink {
				target = c.linkTarget(path)
			}
			items[path] = item{target: target}
		}
		items[child] = item{mode: fs.ModeDir}
	}
	return items
}

// planEntry decides how a path in the folder is mirrored. It records in clonable what it learns about devices.
func (c *realCopy) planEntry(path string, entry fs.DirEntry, clonable map[uint64]bool) (item, error) {
	switch {
	case entry.Type() == fs.ModeSymlink:
		return c.planLink(path)
	case entry.IsDir() && path != c.folder && isToolDirectory(path):
		return item{target: path, unprotected: true}, nil
	case !entry.IsDir() && !entry.Type().IsRegular():
		return item{}, errors.ErrUnsupported
	}

	if err := unix.Access(path, unix.R_OK); err != nil {
		return item{}, &fs.PathError{Op: "read", Path: path, Err: err}
	}
	info, err := entry.Info()
	if err != nil {
		return item{}, err
	}
	stamp, err := readStamp(path)
	if err != nil || entry.IsDir() {
		return item{mode: info.Mode(), stamp: stamp}, err
	}

	// No write can reach a file on a read-only mount, as data in a container often is.
	if stamp.size >= minLinkBytes && errors.Is(unix.Access(path, unix.W_OK), unix.EROFS) {
		return item{target: path}, nil
	}

	if _, known := clonable[stamp.device]; !known && stamp.size > 0 {
		probe := c.mirror + ".probe"
		clonable[stamp.device] = cloneFile(path, probe) == nil
		os.Remove(probe)
	}
	return item{mode: info.Mode().Perm(), stamp: stamp, clonable: clonable[stamp.device]}, nil
}

// planLink plans a symbolic link in the folder, so that it does not lead back to the user's files.
func (c *realCopy) planLink(path string) (item, error) {
	target, err := os.Readlink(path)
	if err != nil {
		return item{}, err
	}
	if filepath.IsAbs(target) {
		return item{target: c.linkTarget(target)}, nil
	}

	// A relative link can leave the mirror through a sibling of the folder, and return by another link.
	if !contains(c.folder, filepath.Join(filepath.Dir(path), target)) {
		if resolved, err := filepath.EvalSymlinks(path); err == nil && contains(c.folder, resolved) {
			target = c.mirror + resolved
		}
	}
	return item{target: target}, nil
}

// isToolDirectory reports whether dir is a Python environment or git's database, which training does not write.
func isToolDirectory(dir string) bool {
	for _, marker := range []string{"pyvenv.cfg", "conda-meta"} {
		if _, err := os.Lstat(filepath.Join(dir, marker)); err == nil {
			return true
		}
	}
	return filepath.Base(dir) == ".git"
}

// cost returns the bytes that the item counts toward maxCopyBytes.
func (i item) cost() int64 {
	if i.clonable {
		return minEntryBytes
	}
	return max(i.stamp.size, minEntryBytes)
}

// canLeaveOut reports whether err is about a socket, pipe or device, or an entry that the program cannot read either.
func canLeaveOut(err error) bool {
	return errors.Is(err, errors.ErrUnsupported) || errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist)
}

func checkSizes(sizes map[string]int64) error {
	var total int64
	var largest string
	for name, size := range sizes {
		total += size
		if size > sizes[largest] {
			largest = name
		}
	}

	if total <= maxCopyBytes {
		return nil
	}
	return fmt.Errorf("%w; the largest entry is %s, with at least %s: move data that the program only reads out of the folder, "+
		"and leave a symbolic link to it", errTooLarge, largest, console.Size(sizes[largest]))
}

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

	// unprotected marks a link through which a write can reach the original.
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
	sizes := map[string]int64{}   // by entry at the top of the folder, and by other place
	clonable := map[uint64]bool{} // by device

	for root, p := range c.places {
		err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
			top := p.name + ", which leads to " + root
			if root == c.folder {
				top, _, _ = strings.Cut(strings.TrimPrefix(path, root+"/"), "/")
			}
			switch {
			case ctx.Err() != nil:
				return ctx.Err()
			case entry == nil && root != c.folder: // the target of a link may be missing
				return nil
			case sizes[top] > maxCopyBytes:
				return fs.SkipDir
			case path != root && c.places[path] != nil && entry.IsDir(): // it has a walk of its own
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
	}
	return items, checkSizes(sizes)
}

// planAncestors plans the directories above the places, and links to their other entries.
func (c *realCopy) planAncestors() plan {
	items := plan{}
	for dir := range c.ancestors {
		entries, _ := os.ReadDir(dir) // some systems do not let users list /home
		for _, entry := range entries {
			path := filepath.Join(dir, entry.Name())
			if c.ancestors[path] || c.places[path] != nil {
				continue
			}
			items[path] = item{target: path}
			if entry.Type() == fs.ModeSymlink {
				items[path] = item{target: c.linkTarget(path, path)}
			}
		}
		if dir != "/" {
			items[dir] = item{mode: fs.ModeDir | 0o700}
		}
	}
	return items
}

// planEntry decides how a path in a place is mirrored. It records in clonable what it learns about devices.
func (c *realCopy) planEntry(path string, entry fs.DirEntry, clonable map[uint64]bool) (item, error) {
	switch {
	case entry.Type() == fs.ModeSymlink:
		return c.planLink(path)
	case entry.IsDir() && path != c.folder && !c.ancestors[path] && isToolDirectory(path):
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

	// No write can reach such a file. Data in a container is often on a read-only mount.
	if stamp.size >= minLinkBytes && unix.Access(path, unix.W_OK) != nil {
		return item{target: path}, nil
	}

	if _, known := clonable[stamp.device]; !known && stamp.size > 0 {
		probe := c.mirror + ".probe"
		clonable[stamp.device] = cloneFile(path, probe) == nil
		os.Remove(probe)
	}
	return item{mode: info.Mode().Perm(), stamp: stamp, clonable: clonable[stamp.device]}, nil
}

// planLink plans a symbolic link in a place, so that it does not lead back to the user's files.
func (c *realCopy) planLink(path string) (item, error) {
	target, err := os.Readlink(path)
	if err != nil || filepath.IsLocal(target) {
		return item{target: target}, err
	}
	return item{target: c.linkTarget(path, target)}, nil
}

// linkTarget returns the copy of what a link leads to, or otherwise if that has no copy.
func (c *realCopy) linkTarget(link, otherwise string) string {
	if resolved, ok := resolve(link); ok && (c.places.contain(resolved) || c.ancestors[resolved]) {
		return c.mirror + resolved
	}
	return otherwise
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
	return fmt.Errorf("%w; the largest entry is %s, with at least %s: keep data that the program only reads outside the folder, "+
		"behind a symbolic link, and make it read-only, as with chmod -R a-w", errTooLarge, largest, console.Size(sizes[largest]))
}

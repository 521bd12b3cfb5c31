package scratch

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// maxSearched limits the search for links in one place, which may be the whole disk of a cluster.
	maxSearched = 2_000_000

	// maxLinks is the number of links that Linux follows in one path.
	maxLinks = 40
)

// places are the parts of the file system that a Space protects, by their real paths. One may lie within another.
type places map[string]*place

// A place is a directory, a file, or the missing target of a link.
type place struct {
	// name is the path by which a program in the folder reaches the place.
	name string

	// dir is the directory that a write to the place changes: the place itself, or else its parent.
	dir string

	// isWritable is set if the user can write anything in or through the place. hasWriteBits is set if the permissions
	// allow that too, which they need not for root.
	isWritable, hasWriteBits bool

	// isPartlySearched is set if the place has more than maxSearched entries.
	isPartlySearched bool
}

// findPlaces returns the folder, the other directories, and all that symbolic links lead to from these.
func findPlaces(ctx context.Context, folder string, others []string) (places, error) {
	all := places{folder: {name: ".", dir: folder, isWritable: true, hasWriteBits: true}}
	if err := all.search(ctx, folder); err != nil {
		return nil, err
	}

	for _, other := range others {
		name, err := filepath.Rel(folder, other)
		if err == nil {
			_, err = all.add(ctx, other, name)
		}
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// add records the place that path leads to, and returns it. It returns nil if no file can be there.
func (ps places) add(ctx context.Context, path, name string) (*place, error) {
	path, ok := resolve(path)
	switch {
	case !ok || contains("/proc", path) || contains("/sys", path):
		return nil, nil
	case path == "/":
		return nil, fmt.Errorf("%s leads to /, which cannot be protected: remove it for the check", name)
	}
	if known, _ := ps.find(path); known != nil {
		return known, nil
	}

	// A program may create all the missing directories on the way to the target.
	for isMissing(filepath.Dir(path)) {
		path = filepath.Dir(path)
	}

	p := &place{name: name, dir: filepath.Dir(path)}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		p.inspect(p.dir)
	case err == nil && info.Mode().IsRegular():
		p.inspect(path)
	case err == nil && info.IsDir():
		p.dir = path
		p.inspect(path)
	default:
		return nil, nil
	}

	ps[path] = p
	if p.dir != path || isToolDirectory(path) {
		return p, nil
	}
	return p, ps.search(ctx, path)
}

// search adds the targets of the links in a place. It reads the upper levels first, where the links to results are.
func (ps places) search(ctx context.Context, root string) error {
	p := ps[root]
	searched := 0
	for pending := []string{root}; len(pending) > 0; pending = pending[1:] {
		if err := ctx.Err(); err != nil {
			return err
		}
		if searched > maxSearched {
			p.isPartlySearched = true
			return nil
		}

		entries, _ := os.ReadDir(pending[0]) // the program cannot list such a directory either
		searched += len(entries)
		for _, entry := range entries {
			path := filepath.Join(pending[0], entry.Name())
			if entry.Type() != fs.ModeSymlink {
				p.inspect(path)
				if entry.IsDir() && ps[path] == nil && !isToolDirectory(path) {
					pending = append(pending, path)
				}
				continue
			}

			target, err := ps.add(ctx, path, filepath.Join(p.name, path[len(root):]))
			if err != nil {
				return err
			}
			if target != nil {
				p.isWritable = p.isWritable || target.isWritable
				p.hasWriteBits = p.hasWriteBits || target.hasWriteBits
			}
		}
	}
	return nil
}

// inspect records whether one path of the place can be written.
func (p *place) inspect(path string) {
	if p.hasWriteBits || unix.Access(path, unix.W_OK) != nil {
		return
	}
	info, err := os.Stat(path)
	p.isWritable = true
	p.hasWriteBits = err != nil || info.Mode()&0o222 != 0
}

// find returns the innermost place that contains a real path, and the path's name. The place is nil if there is none.
func (ps places) find(path string) (p *place, name string) {
	for root := path; root != "/"; root = filepath.Dir(root) {
		if p := ps[root]; p != nil {
			return p, filepath.Join(p.name, path[len(root):])
		}
	}
	return nil, ""
}

// contain reports whether a real path lies in any place.
func (ps places) contain(path string) bool {
	p, _ := ps.find(path)
	return p != nil
}

// names returns the sorted names of the places for which isWanted is true.
func (ps places) names(isWanted func(*place) bool) (names []string) {
	for _, p := range ps {
		if isWanted(p) {
			names = append(names, p.name)
		}
	}
	slices.Sort(names)
	return names
}

// resolve follows the links in an absolute path, whose end need not exist. It returns false for a loop.
func resolve(path string) (resolved string, ok bool) {
	resolved = "/"
	rest := strings.Split(path, "/")
	for links := 0; len(rest) > 0 && links <= maxLinks; {
		next := filepath.Join(resolved, rest[0])
		rest = rest[1:]

		target, err := os.Readlink(next)
		if err != nil {
			resolved = next
			continue
		}
		if filepath.IsAbs(target) {
			resolved = "/"
		}
		rest = append(strings.Split(target, "/"), rest...)
		links++
	}
	return resolved, len(rest) == 0
}

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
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

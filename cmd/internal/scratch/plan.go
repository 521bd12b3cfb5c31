package scratch

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// The copy has the entries of the folder, and then the targets of their links. Each is copied whole, the smallest first, as
// long as there is room. All else is a link to the original, which the program can only read.

const (
	maxCopyBytes = 4_000_000_000

	// minEntryBytes is the least that an entry counts toward maxCopyBytes, which thus limits their number too.
	minEntryBytes = 4096

	// minLinkBytes keeps scripts from being linked: Python would look for modules beside the original.
	minLinkBytes = 1 << 20

	// maxLinks is the number of links that Linux follows in one path.
	maxLinks = 40
)

// A plan maps original paths to the items that stand for them in the mirror.
type plan map[string]item

// An item is a symbolic link if it has a target, and otherwise a directory or a regular file.
type item struct {
	target string

	// mode and stamp describe the original.
	mode  fs.FileMode
	stamp stamp

	// clonable marks a file that can share its blocks with the original.
	clonable bool
}

// places is a set of real paths, each with all that lies below it.
type places map[string]bool

// A planner makes a plan.
type planner struct {
	layout
	mirror string

	items  plan
	copied places
	room   int64
	// clonable records what is known of each device.
	clonable map[uint64]bool
}

// A tree is the plan for one path and all below it.
type tree struct {
	root  string
	items plan
	bytes int64
}

// planCopy returns the plan of a mirror, and the places that it copies.
func planCopy(ctx context.Context, l layout, mirror string) (plan, places, error) {
	p := &planner{layout: l, mirror: mirror, items: plan{}, copied: places{l.Folder: true}, room: maxCopyBytes, clonable: map[uint64]bool{}}
	entries, err := os.ReadDir(l.Folder)
	if err != nil {
		return nil, nil, err
	}
	info, err := os.Stat(l.Folder)
	if err != nil {
		return nil, nil, err
	}
	if p.items[l.Folder], err = p.planEntry(l.Folder, fs.FileInfoToDirEntry(info)); err != nil {
		return nil, nil, err
	}

	var roots []string
	for _, entry := range entries {
		path := filepath.Join(l.Folder, entry.Name())
		p.items[path] = item{target: path}
		roots = append(roots, path)
	}
	for tried := (places{}); len(roots) > 0; roots = p.newTargets(tried) {
		p.addTrees(ctx, roots)
	}

	p.addAncestors()
	return p.items, p.copied, ctx.Err()
}

// addTrees adds those of the roots that there is room for.
func (p *planner) addTrees(ctx context.Context, roots []string) {
	var trees []tree
	for _, root := range roots {
		trees = append(trees, p.planTree(ctx, root))
	}
	slices.SortStableFunc(trees, func(a, b tree) int { return cmp.Compare(a.bytes, b.bytes) })

	for _, t := range trees {
		if t.bytes > p.room {
			return
		}
		p.room -= t.bytes
		maps.Copy(p.items, t.items)
		p.copied[t.root] = true
	}
}

// planTree ends early if there is no room for the tree. Its root may be missing.
func (p *planner) planTree(ctx context.Context, root string) tree {
	t := tree{root: root, items: plan{}}
	filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if entry == nil || ctx.Err() != nil || t.bytes > p.room {
			return fs.SkipAll
		}

		var next item
		if err == nil {
			next, err = p.planEntry(path, entry)
		}
		if err != nil { // through a link the program gets the same error
			next = item{target: path}
		}
		t.items[path] = next
		t.bytes += next.cost()

		if entry.IsDir() && !next.mode.IsDir() {
			return fs.SkipDir
		}
		return nil
	})
	return t
}

// planEntry decides how a path is mirrored.
func (p *planner) planEntry(path string, entry fs.DirEntry) (item, error) {
	isOwn := path == p.Root || slices.Contains(p.Open, path)
	switch {
	case entry.Type() == fs.ModeSymlink:
		target, err := os.Readlink(path)
		return item{target: target, mode: fs.ModeSymlink}, err
	case entry.IsDir() && path != p.Folder && (isOwn || isToolDirectory(path)):
		return item{target: path}, nil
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

	// The program could not write such a file. Data in a container is often on a read-only mount.
	if stamp.size >= minLinkBytes && unix.Access(path, unix.W_OK) != nil {
		return item{target: path}, nil
	}

	if _, known := p.clonable[stamp.device]; !known && stamp.size > 0 {
		probe := filepath.Join(p.ownDir(), "clone")
		p.clonable[stamp.device] = cloneFile(path, probe) == nil
		os.Remove(probe)
	}
	return item{mode: info.Mode().Perm(), stamp: stamp, clonable: p.clonable[stamp.device]}, nil
}

// newTargets returns what the planned links lead to, unless that is copied or in tried. It adds them to tried.
func (p *planner) newTargets(tried places) (targets []string) {
	for path, link := range p.items {
		if link.mode != fs.ModeSymlink {
			continue
		}
		target, ok := resolve(path)
		if !ok || isOfSystem(target) || contains(target, p.Folder) || contains(p.Root, target) || p.copied.contain(target) {
			continue
		}

		// A program may create all the missing directories on the way to the target.
		for isMissing(filepath.Dir(target)) {
			target = filepath.Dir(target)
		}
		if !tried[target] {
			tried[target] = true
			targets = append(targets, target)
		}
	}
	slices.Sort(targets)
	return targets
}

// addAncestors plans the directories above the places, with links to their other entries. It then points all links at the
// copies of their targets.
func (p *planner) addAncestors() {
	ancestors := map[string]bool{}
	for path := range p.copied {
		for path != "/" && !p.copied.contain(filepath.Dir(path)) {
			path = filepath.Dir(path)
			ancestors[path] = true
		}
	}

	for dir := range ancestors {
		entries, _ := os.ReadDir(dir) // some systems do not let users list /home
		for _, entry := range entries {
			if path := filepath.Join(dir, entry.Name()); !ancestors[path] && !p.copied[path] {
				p.items[path] = item{target: path, mode: entry.Type() & fs.ModeSymlink}
			}
		}
		if dir != "/" {
			p.items[dir] = item{mode: fs.ModeDir | 0o700}
		}
	}

	for path, link := range p.items {
		if link.mode != fs.ModeSymlink || filepath.IsLocal(link.target) {
			continue
		}
		if target, ok := resolve(path); ok && (p.copied.contain(target) || ancestors[target]) {
			p.items[path] = item{target: p.mirror + target}
		}
	}
}

// cost returns the bytes that the item counts toward maxCopyBytes.
func (i item) cost() int64 {
	if i.clonable {
		return minEntryBytes
	}
	return max(i.stamp.size, minEntryBytes)
}

// contain reports whether a real path lies in any place.
func (ps places) contain(path string) bool {
	for ; path != "/"; path = filepath.Dir(path) {
		if ps[path] {
			return true
		}
	}
	return false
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

// isToolDirectory reports whether dir is a Python environment or git's database, which are large and not written by training.
func isToolDirectory(dir string) bool {
	for _, marker := range []string{"pyvenv.cfg", "conda-meta"} {
		if _, err := os.Lstat(filepath.Join(dir, marker)); err == nil {
			return true
		}
	}
	return filepath.Base(dir) == ".git"
}

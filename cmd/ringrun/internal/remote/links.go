package remote

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// The links by which a copy shows the entries of one of this host's own directories.

// linkRest adds links to all entries of a directory that the copy lacks, but for Python code, which the user may have
// deleted on purpose. A folder in which the copy has files gets a link for each entry.
func (c *folderCopy) linkRest(own *Project) {
	earlier := c.readList()
	files := slices.DeleteFunc(slices.Collect(maps.Keys(c.wanted)), func(name string) bool { return c.wanted[name].Dir })
	hasFiles := foldersOf(slices.Values(files))

	for names := entryNames(own.Root); len(names) > 0; names = names[1:] {
		name, path := names[0], own.path(names[0])
		wanted, isWanted := c.wanted[name]
		isCode := strings.HasSuffix(name, ".py") || filepath.Base(name) == pythonCache || exists(filepath.Join(path, "__init__.py"))

		switch {
		case wanted.Dir && !isFolder(path), slices.Contains(own.Omit, path):
		case wanted.Dir && (hasFiles[name] || c.holdsResult(name, earlier)):
			for _, base := range entryNames(path) {
				names = append(names, filepath.Join(name, base))
			}
		case wanted.Dir:
			maps.DeleteFunc(c.wanted, func(other string, _ entry) bool { return isWithin(other, name) })
			c.wanted[name] = entry{Link: path}
		case !isWanted && !isCode && !c.holdsResult(name, earlier):
			c.wanted[name] = entry{Link: path}
		}
	}
}

// linkFolders adds links to the folders of a home folder, where a program may have its large data. Files there are left
// alone, since a result may have the same name. It follows no link, which could lead to a disk that hangs.
func (c *folderCopy) linkFolders(home string) {
	earlier := c.readList()
	entries, _ := os.ReadDir(home) // a worker cannot list it either
	for _, e := range entries {
		name := e.Name()
		_, isWanted := c.wanted[name]
		isRuns := slices.ContainsFunc(c.runDirs, func(dir string) bool { return topOf(filepath.Clean(dir)) == name })
		if e.Type()&(fs.ModeDir|fs.ModeSymlink) != 0 && !isWanted && !isRuns && !datafiles.IsHidden(name) && !c.holdsResult(name, earlier) {
			c.wanted[name] = entry{Link: filepath.Join(home, name)}
		}
	}
}

// holdsResult reports whether workers have written at or below a name in the copy. earlier is what ringrun has put there.
func (c *folderCopy) holdsResult(name string, earlier contents) bool {
	info, err := os.Lstat(filepath.Join(c.dir, name))
	if _, isOurs := earlier[name]; err != nil || !isOurs {
		return err == nil
	}
	return info.IsDir() && slices.ContainsFunc(entryNames(filepath.Join(c.dir, name)), func(base string) bool {
		return c.holdsResult(filepath.Join(name, base), earlier)
	})
}

// makeLink is unpack for a link.
func (c *folderCopy) makeLink(name, target string) error {
	path := filepath.Join(c.dir, name)
	if present, _ := os.Readlink(path); present == target {
		return nil
	}
	if err := c.moveAside(name); err != nil {
		return err
	}
	return os.Symlink(target, path)
}

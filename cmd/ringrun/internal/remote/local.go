package remote

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// The entries that a copy gets from one of this host's own directories.

// addLocal adds files of this host's own directory to the wanted ones: the chosen among the small ones, and hidden ones
// such as .env.
func (c *folderCopy) addLocal(own *Project, isChosen func(name string) bool) {
	small, _ := own.files() // a worker cannot read them either
	if small.bytes <= folderBytes {
		for _, name := range small.names {
			if isChosen(name) {
				c.wantLocal(own, name, entryAt(own.path(name)))
			}
		}
	}
	c.addHidden(own)
}

func (c *folderCopy) addHidden(own *Project) {
	for _, name := range entryNames(own.Root) {
		if info, err := os.Stat(own.path(name)); err == nil && name[0] == '.' && !info.IsDir() && info.Size() <= entryBytes {
			c.wantLocal(own, name, entryAt(own.path(name)))
		}
	}
}

// wantLocal adds an entry of own to the wanted ones, if its name is free and its folder is wanted.
func (c *folderCopy) wantLocal(own *Project, name string, e entry) {
	_, isTaken := c.wanted[name]
	hasFolder := isAtTop(name) || c.wanted[filepath.Dir(name)].Dir
	if !isTaken && hasFolder && e != (entry{}) {
		c.wanted[name] = e
		c.local[name] = own.path(name)
	}
}

// show adds the entries that a Delivery names. Small files are copied, so that a program which writes a file of the same
// name leaves the user's alone. The folders of Taken are real ones, because filepath.WalkDir does not enter a link.
func (c *folderCopy) show(own *Project, d Delivery, isCode func(name string) bool) {
	earlier := c.readList()
	room := int64(entryBytes)
	for _, top := range slices.Concat(d.Taken, d.Linked) {
		isLinked := slices.Contains(d.Linked, top)
		if _, wasShown := earlier[top]; isLinked && !wasShown && exists(filepath.Join(c.dir, top)) {
			continue // a result of the workers has that name
		}
		if isLinked && isFolder(own.path(top)) {
			c.wantLocal(own, top, entry{Link: own.path(top)})
			continue
		}

		w := walk{project: own, mostFiles: mostListed, withForeign: true}
		w.add(own.path(top))
		if w.tooLarge() {
			c.link(own, []string{top})
			continue
		}

		isCopied := w.bytes <= room
		if isCopied {
			room -= w.bytes
		}
		for _, name := range slices.DeleteFunc(w.names, isCode) {
			if path := own.path(name); isCopied || isFolder(path) {
				c.wantLocal(own, name, entryAt(path))
			} else {
				c.wantLocal(own, name, entry{Link: path})
			}
		}
	}
}

// link adds links to entries of own. If the copy has files in such a folder, the host's data in it is linked instead.
func (c *folderCopy) link(own *Project, names []string) {
	files := slices.DeleteFunc(slices.Collect(maps.Keys(c.wanted)), func(name string) bool { return c.wanted[name].Dir })
	hasFiles := foldersOf(slices.Values(files))

	for len(names) > 0 {
		name := names[0]
		names = names[1:]

		if hasFiles[name] {
			for _, base := range entryNames(own.path(name)) {
				if !strings.HasSuffix(base, ".py") && base != pythonCache {
					names = append(names, filepath.Join(name, base))
				}
			}
			continue
		}

		if c.wanted[name].Dir {
			maps.DeleteFunc(c.wanted, func(other string, _ entry) bool { return isWithin(other, name) })
			maps.DeleteFunc(c.local, func(other, _ string) bool { return isWithin(other, name) })
		}
		c.wantLocal(own, name, entry{Link: own.path(name)})
	}
}

// copyLocal is unpack for an entry of this host's own directory.
func (c *folderCopy) copyLocal(name string) error {
	if target := c.wanted[name].Link; target != "" {
		return errors.Join(c.moveAside(name), os.Symlink(target, filepath.Join(c.dir, name)))
	}

	file, err := os.Open(c.local[name])
	if err != nil {
		return err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return err
	}
	return c.unpack(header(name, info), file)
}

package remote

import (
	"archive/tar"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/xdg"
	"golang.org/x/sys/unix"
)

// A folderCopy is this host's copy of a project. It stays from run to run, since workers write their results into it. A
// list of what ringrun has put there lets the next run remove what the user has deleted meanwhile.
type folderCopy struct {
	top     string // the folder with everything that belongs to the copy
	prefix  string // the project's place in it
	archive string
	runDirs []string // see Script.Settle
	wanted  contents

	setAside []string // the results that update has moved to asideDir
	held     *os.File // see holdVersion
}

// contents describes the entries of a folder, by their relative paths.
type contents map[string]entry

// An entry is a folder, a symbolic link or a file. The zero entry is none of them.
type entry struct {
	Dir  bool   `json:"dir,omitempty"`
	Link string `json:"link,omitempty"`
	Hash string `json:"sha256,omitempty"`
}

// entryAt describes a file or folder. It follows links.
func entryAt(path string) entry {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return entry{Dir: err == nil && info.IsDir()}
	}
	file, _ := NewFile(path) // an unreadable file equals no other
	return entry{Hash: file.hash}
}

// openCopy returns this host's copy of the project, which wants the entries of an archive.
func (s *Project) openCopy(archive string, runDirs []string) (*folderCopy, error) {
	state, err := xdg.State()
	if err != nil {
		return nil, err
	}
	c := &folderCopy{top: filepath.Join(state, "ringrun", "scripts", s.name()), archive: archive, runDirs: runDirs}
	return c, c.readWanted()
}

// readWanted makes the entries of the archive the wanted ones.
func (c *folderCopy) readWanted() error {
	c.wanted = contents{}
	return readArchive(c.archive, func(h *tar.Header, r io.Reader) error {
		if h.Typeflag == tar.TypeDir {
			c.wanted[h.Name] = entry{Dir: true}
			return nil
		}
		sum := sha256.New()
		_, err := io.Copy(sum, r)
		c.wanted[h.Name] = entry{Hash: hex.EncodeToString(sum.Sum(nil))}
		return err
	})
}

// overlay makes the copy stand in for root, which this host has too. It gets links to some entries of root, and to all
// that lies around it, so that paths such as ../data lead where they would from root.
func (c *folderCopy) overlay(root string, links []string) {
	c.top += ".overlay"
	c.prefix = filepath.Join(".", root)

	project := c.wanted
	c.wanted = contents{}
	for name, e := range project {
		c.wanted[filepath.Join(c.prefix, name)] = e
	}
	for _, name := range links {
		c.wanted[filepath.Join(c.prefix, name)] = entry{Link: filepath.Join(root, name)}
	}

	for dir := c.prefix; dir != "."; dir = filepath.Dir(dir) {
		c.wanted[dir] = entry{Dir: true}
		parent := filepath.Dir(dir)
		c.linkEntries(filepath.Join("/", parent), parent, anyName)
	}
}

// mostLinks limits the entries of a folder that linkEntries mirrors. A larger one is a folder such as /home.
const mostLinks = 1000

// linkEntries adds links to the data in a folder of this host, at a place in the copy, where the names are free.
func (c *folderCopy) linkEntries(dir, place string, chosen func(name string) bool) {
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) > mostLinks {
		return
	}
	for _, e := range entries {
		name := filepath.Join(place, e.Name())
		_, isTaken := c.wanted[name]
		isCode := strings.HasSuffix(name, ".py") || e.Name() == pythonCache
		if !isTaken && !isCode && chosen(e.Name()) {
			c.wanted[name] = entry{Link: filepath.Join(dir, e.Name())}
		}
	}
}

// linkTargets returns the paths on this host to which the copy has links.
func (c *folderCopy) linkTargets() (paths []string) {
	for _, e := range c.wanted {
		if e.Link != "" {
			paths = append(paths, e.Link)
		}
	}
	slices.Sort(paths)
	return paths
}

func anyName(string) bool { return true }

func (c *folderCopy) listFile() string { return c.top + ".files" }
func (c *folderCopy) asideDir() string { return c.top + ".replaced" }

// asideNotes returns the entry of Place.Notes about the results that update has moved, if there are any.
func (c *folderCopy) asideNotes() []string {
	if len(c.setAside) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("no longer see their earlier %s, now in %s", console.Few(c.setAside), c.asideDir())}
}

// lockWait is how long update waits for that of another agent, which may be stopped.
const lockWait = time.Minute

// update makes the copy have the wanted entries, and no others but the workers' results.
func (c *folderCopy) update() error {
	defer c.lock()()
	c.holdVersion()

	old := c.readList()
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(old))) { // a folder after its entries
		if now, isWanted := c.wanted[name]; !isWanted || now != old[name] {
			if err := c.remove(name, old[name]); err != nil {
				return err
			}
		}
	}

	// The list comes first, so that an interruption leaves no file that would pass for a result.
	if err := writeJSON(c.listFile(), c.wanted); err != nil {
		return err
	}
	if err := xdg.Make(filepath.Join(c.top, c.prefix)); err != nil {
		return err
	}
	if err := readArchive(c.archive, c.unpack); err != nil {
		return err
	}
	return c.makeLinks()
}

// readList returns what the last update has put into the copy.
func (c *folderCopy) readList() contents {
	old := contents{}
	if text, err := os.ReadFile(c.listFile()); err == nil && json.Unmarshal(text, &old) == nil {
		return old
	}

	// Release 01b817e kept no list. It unpacked with private modes, which the results of scripts rarely have.
	_ = fs.WalkDir(os.DirFS(c.top), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return nil
		}
		if d.IsDir() && slices.ContainsFunc(c.runDirs, func(dir string) bool { return filepath.Clean(dir) == name }) {
			return fs.SkipDir
		}

		_, isWanted := c.wanted[name]
		isOurs := strings.HasPrefix(d.Name(), ".") || strings.HasSuffix(name, ".ckpt")
		if info, err := d.Info(); err == nil && info.Mode().Perm()&0o077 == 0 && !isWanted && !isOurs {
			old[name] = entry{Dir: d.IsDir()}
		}
		return nil
	})
	return old
}

// remove takes away an entry of the last update. A folder stays if it holds results.
func (c *folderCopy) remove(name string, was entry) error {
	path := filepath.Join(c.top, name)
	switch {
	case was.Dir:
		os.RemoveAll(filepath.Join(path, pythonCache))
		_ = unix.Rmdir(path)
		return nil
	case was.Link != "":
		if target, _ := os.Readlink(path); target != was.Link {
			return nil // a worker has renamed its result to this name
		}
	case entryAt(path) != was:
		return c.moveAside(name)
	}

	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// moveAside clears a name in the copy. What has it may be a result, so it is kept elsewhere.
func (c *folderCopy) moveAside(name string) error {
	path := filepath.Join(c.top, name)
	if _, err := os.Lstat(path); err != nil {
		return nil
	}

	name, _ = filepath.Rel(filepath.Join(c.top, c.prefix), path) // both are absolute
	aside := freePath(c.asideDir(), name)
	if err := xdg.Make(filepath.Dir(aside)); err != nil {
		return err
	}
	c.setAside = append(c.setAside, name)
	return os.Rename(path, aside)
}

// freePath returns the path of a name in a folder. If that is taken, the path is in the first numbered subfolder where it
// is not.
func freePath(dir, name string) string {
	path := filepath.Join(dir, name)
	for number := 2; ; number++ {
		if _, err := os.Lstat(path); err != nil && !errors.Is(err, unix.ENOTDIR) || !entryAt(dir).Dir {
			return path
		}
		path = filepath.Join(dir, strconv.Itoa(number), filepath.Join("/", name))
	}
}

// unpack writes one entry of the archive, unless the copy has it.
func (c *folderCopy) unpack(h *tar.Header, r io.Reader) error {
	name := filepath.Join(c.prefix, h.Name)
	if e, isWanted := c.wanted[name]; !isWanted || e.Link != "" {
		return nil // see yieldTo
	}

	path := filepath.Join(c.top, name)
	mode := h.FileInfo().Mode().Perm()
	target, _ := os.Readlink(path) // nothing may be written through a link, into the host's own folder
	if target == "" && entryAt(path) == c.wanted[name] {
		return os.Chmod(path, mode)
	}
	if err := c.moveAside(name); err != nil {
		return err
	}
	if h.Typeflag == tar.TypeDir {
		return xdg.Make(path)
	}

	// Python trusts its cache if a file has the same size and was written in the same second.
	if strings.HasSuffix(name, ".py") {
		os.RemoveAll(filepath.Join(filepath.Dir(path), pythonCache))
	}
	return replaceFile(path, mode, func(w io.Writer) error {
		_, err := io.Copy(w, r)
		return err
	})
}

// makeLinks creates the wanted links whose names no result has taken.
func (c *folderCopy) makeLinks() error {
	for name, e := range c.wanted {
		if e.Link == "" {
			continue
		}
		path := filepath.Join(c.top, name)
		if err := xdg.Make(filepath.Dir(path)); err != nil {
			return err
		}
		if err := os.Symlink(e.Link, path); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

func writeJSON(file string, value any) error {
	if err := xdg.Make(filepath.Dir(file)); err != nil {
		return err
	}
	return replaceFile(file, 0o600, func(w io.Writer) error { return json.NewEncoder(w).Encode(value) })
}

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

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/cmd/internal/scratch"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// A folderCopy is this host's copy of a project. The results that workers write into it stay from run to run. What ringrun
// has put there is listed, and is removed after the last run that uses it, or by the next if an agent is killed.
type folderCopy struct {
	dir      string
	records  string // the beginning of the paths at which ringrun keeps what it knows of the copy
	archives []string
	runDirs  []string // see Project.Settle
	wanted   contents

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

// openCopy returns this host's copy of the project, which wants the entries of the archives that are not "". ownDir is
// Delivery.OwnDir.
func (s *Project) openCopy(ownDir string, runDirs []string, archives ...string) (*folderCopy, error) {
	records, err := s.statePath()
	if err != nil {
		return nil, err
	}
	c := &folderCopy{dir: records, records: records, runDirs: runDirs, wanted: contents{}}

	// Beside the directory for which it stands in, paths such as ../data still lead to the right place.
	if ownDir != "" && s.at(ownDir).hasRoomBeside() && scratch.MayWriteIn(filepath.Dir(ownDir)) {
		c.dir = filepath.Join(filepath.Dir(ownDir), "."+filepath.Base(ownDir)+".ringrun")
		c.records += ".beside"
	}

	c.archives = slices.DeleteFunc(archives, func(path string) bool { return path == "" })
	return c, c.readArchives(c.want)
}

// hasRoomBeside reports whether the folder above Root on this host is the user's. In one such as /tmp, another user
// could prepare the copy.
func (s *Project) hasRoomBeside() bool {
	parent := filepath.Dir(s.Root)
	info, err := os.Stat(parent)
	return err == nil && info.Mode().Perm()&0o002 == 0 && unix.Access(parent, unix.W_OK) == nil && s.mayBeRoot(s.Root)
}

// statePath returns the project's folder among ringrun's files on this host.
func (s *Project) statePath() (string, error) {
	state, err := xdg.State()
	return filepath.Join(state, "ringrun", "scripts", s.name()), err
}

func (c *folderCopy) readArchives(visit func(*tar.Header, io.Reader) error) error {
	for _, archive := range c.archives {
		if err := readArchive(archive, visit); err != nil {
			return err
		}
	}
	return nil
}

// want adds an entry of an archive to the wanted ones.
func (c *folderCopy) want(h *tar.Header, r io.Reader) error {
	if h.Typeflag == tar.TypeDir {
		c.wanted[h.Name] = entry{Dir: true}
		return nil
	}
	sum, err := sumOf(r)
	c.wanted[h.Name] = entry{Hash: sum}
	return err
}

// sumOf returns the value of entry.Hash for a file's contents.
func sumOf(r io.Reader) (string, error) {
	sum := sha256.New()
	_, err := io.Copy(sum, r)
	return hex.EncodeToString(sum.Sum(nil)), err
}

func (c *folderCopy) listFile() string { return c.records + ".files" }
func (c *folderCopy) asideDir() string { return c.dir + ".replaced" }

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
	if err := xdg.Make(c.dir); err != nil {
		return err
	}
	if err := c.readArchives(c.unpack); err != nil {
		return err
	}

	for name, e := range c.wanted {
		if e.Link == "" {
			continue
		}
		if err := c.makeLink(name, e.Link); err != nil {
			return err
		}
	}
	return nil
}

// clear removes what ringrun has put into the copy, unless workers have written it since.
func (c *folderCopy) clear(written datafiles.Written) error {
	if !exists(c.listFile()) {
		return nil
	}

	list := c.readList()
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(list))) { // a folder after its entries
		path := filepath.Join(c.dir, name)
		if info, err := os.Lstat(path); list[name].Hash != "" && (err != nil || written.Has(path, info.ModTime()) || entryAt(path) != list[name]) {
			continue
		}
		if err := c.remove(name, list[name]); err != nil {
			return err
		}
	}

	os.RemoveAll(filepath.Join(c.dir, pythonCache))
	_ = unix.Rmdir(c.dir) // it stays if it holds results
	return writeJSON(c.listFile(), contents{})
}

// readList returns what the last update has put into the copy.
func (c *folderCopy) readList() contents {
	old := contents{}
	if text, err := os.ReadFile(c.listFile()); err == nil && json.Unmarshal(text, &old) == nil {
		return old
	}

	// Release 01b817e kept no list. It unpacked with private modes, which the results of scripts rarely have.
	_ = fs.WalkDir(os.DirFS(c.dir), ".", func(name string, d fs.DirEntry, err error) error {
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
	path := filepath.Join(c.dir, name)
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
	path := filepath.Join(c.dir, name)
	if _, err := os.Lstat(path); err != nil {
		return nil
	}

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

// unpack writes one entry of an archive, unless the copy has it.
func (c *folderCopy) unpack(h *tar.Header, r io.Reader) error {
	name := h.Name
	path := filepath.Join(c.dir, name)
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

func writeJSON(file string, value any) error {
	if err := xdg.Make(filepath.Dir(file)); err != nil {
		return err
	}
	return replaceFile(file, 0o600, func(w io.Writer) error { return json.NewEncoder(w).Encode(value) })
}

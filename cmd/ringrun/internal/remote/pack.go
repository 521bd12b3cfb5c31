package remote

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/atomicfile"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// Limits of a copy of a project.
const (
	entryBytes  = 100e6 // of a file or subfolder; a larger one stays behind
	entryFiles  = 10000
	folderBytes = 1e9
)

// A Project is the folder on the launcher's host of which other hosts get a copy.
type Project struct {
	File   string // the absolute path of the script; "": there is none
	Folder string // the folder of File, or else the working directory; "": the command needs neither

	// Root is the folder that is copied: Folder, or the working directory if that contains it.
	Root string
	// Omit has the absolute paths of files that belong to the run, and not to the project.
	Omit []string
	// Home is the user's home folder.
	Home string
}

// mayBeRoot reports whether a working directory is a project.
func (s *Project) mayBeRoot(dir string) bool { return datafiles.IsProject(dir, s.Home) }

// pack writes the tar file of a script's Python files and of all folders, and returns its path. Equal projects give equal bytes.
func (in *Installer) pack(ctx context.Context) (string, error) {
	s := in.Prog.Script
	all, err := s.files()
	if err != nil {
		return "", err
	}

	names := slices.DeleteFunc(all.names, func(name string) bool { return !s.isPython(name) && !isFolder(s.path(name)) })
	if err := in.checkPacked(s.Root, names); err != nil {
		return "", err
	}
	return in.writeArchive(ctx, &s.Project, "code.tar", names)
}

// writeArchive packs some entries of a project into a file with the given base name, and returns its path.
func (in *Installer) writeArchive(ctx context.Context, s *Project, base string, names []string) (string, error) {
	return in.writeTar(ctx, s, base, func(archive *tar.Writer) error {
		for _, name := range names {
			if err := addEntry(archive, s.Root, name); err != nil {
				return fmt.Errorf("copy %s for other hosts: %w", s.Root, err)
			}
		}
		return nil
	})
}

// writeTar is writeArchive for the entries that fill writes.
func (in *Installer) writeTar(ctx context.Context, s *Project, base string, fill func(*tar.Writer) error) (string, error) {
	cache, err := xdg.Cache()
	if err != nil {
		return "", cacheError{err}
	}
	dir := filepath.Join(cache, "ringrun", "build", s.name())
	unlock, err := lockFolder(ctx, dir)
	if err != nil {
		return "", cacheError{err}
	}
	defer unlock()

	file := filepath.Join(dir, base)
	err = replaceFile(file, 0o600, func(w io.Writer) error {
		archive := tar.NewWriter(w)
		if err := fill(archive); err != nil {
			return err
		}
		return archive.Close()
	})
	if err != nil {
		return "", err
	}
	return in.pinnedPath(file) // before another launcher can pack the project
}

// name tells the project from others of this user.
func (s *Project) name() string {
	return fmt.Sprintf("%s-%.4x", strings.Trim(filepath.Base(s.Root), "./"), sha256.Sum256([]byte(s.Root)))
}

// at returns the project as another directory on this host has it.
func (s *Project) at(dir string) *Project {
	other := &Project{Folder: dir, Root: dir}
	if folder := other.path(s.relative(s.Folder)); isFolder(folder) {
		other.Folder = folder
	}
	for _, path := range s.Omit {
		other.Omit = append(other.Omit, path, other.path(s.relative(path)))
	}
	other.Home, _ = os.UserHomeDir() // without one, no path is in it
	return other
}

// A selection is what a copy of a project gets. All names are relative to Root.
type selection struct {
	names []string // of the files and folders that come along, sorted
	bytes int64    // of those files
	left  []string // the entries that are too large
}

func (s selection) has(name string) bool {
	_, found := slices.BinarySearch(s.names, name)
	return found
}

// files selects the entries for a copy. The limits apply to each entry of the folders from Folder up to Root.
func (s *Project) files() (all selection, err error) {
	if s.Root == "" {
		return all, nil
	}

	for dir := s.Folder; ; dir = filepath.Dir(dir) {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return selection{}, err
		}
		for _, e := range entries {
			path := filepath.Join(dir, e.Name())
			if isWithin(s.Folder, path) {
				all.names = append(all.names, s.relative(path))
				continue
			}

			w := walk{project: s, mostFiles: entryFiles, mostBytes: entryBytes}
			w.add(path)
			if w.tooLarge() || (dir != s.Folder && all.bytes+w.bytes > folderBytes) {
				all.left = append(all.left, s.relative(path))
				continue
			}
			all.names = append(all.names, w.names...)
			all.bytes += w.bytes
		}
		if dir == s.Root {
			break
		}
	}

	slices.Sort(all.names)
	return all, nil
}

// path is the inverse of relative. An absolute name stays as it is.
func (s *Project) path(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(s.Root, name)
}

// isPython reports whether a file of a script's project is code.
func (s *Project) isPython(name string) bool {
	return strings.HasSuffix(name, ".py") || s.path(name) == s.File
}

// relative returns the name in the project of a path below Root.
func (s *Project) relative(path string) string {
	name, _ := filepath.Rel(s.Root, path) // both are absolute
	return name
}

const pythonCache = "__pycache__"

// isOmitted reports whether the name of a path below Root shows that it is not a part of the project. Hidden files may hold secrets.
func (s *Project) isOmitted(path string) bool {
	base := filepath.Base(path)
	switch {
	case path == s.File:
		return false
	case datafiles.IsHidden(base), slices.Contains(s.Omit, path):
		return true
	}
	return filepath.Dir(path) == s.Home && !strings.HasSuffix(base, ".py")
}

// A walk collects what lies below one entry of a project, until that is too much. It follows links.
type walk struct {
	project   *Project
	mostFiles int
	mostBytes int64 // 0: any number

	names []string
	infos []os.FileInfo // for each name
	files int
	bytes int64
}

func (w *walk) tooLarge() bool {
	folders := len(w.names) - w.files
	return (w.mostBytes > 0 && w.bytes > w.mostBytes) || w.files > w.mostFiles || folders > w.mostFiles
}

// add collects the nearest entries first, so that a walk which is cut short has the labels beside a folder of images.
func (w *walk) add(path string) {
	for queue := []string{path}; len(queue) > 0 && !w.tooLarge(); queue = queue[1:] {
		path := queue[0]
		if w.project.isOmitted(path) {
			continue
		}

		info, err := os.Stat(path)
		switch {
		case err == nil && info.IsDir() && datafiles.IsEnvironment(path):
		case err != nil, unix.Access(path, unix.R_OK) != nil: // the script cannot read it either
		case info.Mode().IsRegular():
			w.names = append(w.names, w.project.relative(path))
			w.infos = append(w.infos, info)
			w.files++
			w.bytes += info.Size()
		case info.IsDir():
			w.names = append(w.names, w.project.relative(path))
			w.infos = append(w.infos, info)
			queue = append(queue, entryPaths(path)...)
		}
	}
}

func entryPaths(dir string) []string {
	paths := entryNames(dir)
	for i, base := range paths {
		paths[i] = filepath.Join(dir, base)
	}
	return paths
}

// foldersOf returns the folders that contain some files, at any depth.
func foldersOf(names iter.Seq[string]) map[string]bool {
	folders := map[string]bool{}
	for name := range names {
		for dir := filepath.Dir(name); dir != "." && !folders[dir]; dir = filepath.Dir(dir) {
			folders[dir] = true
		}
	}
	return folders
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func isFolder(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func addEntry(archive *tar.Writer, root, name string) error {
	f, err := os.Open(filepath.Join(root, name))
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}

	if err := archive.WriteHeader(header(name, st)); err != nil || st.IsDir() {
		return err
	}
	_, err = io.CopyN(archive, f, st.Size())
	return err
}

// header describes an entry of a copy, which only its user can read.
func header(name string, info os.FileInfo) *tar.Header {
	if info.IsDir() {
		return &tar.Header{Name: name, Typeflag: tar.TypeDir, Mode: 0o700}
	}
	return &tar.Header{Name: name, Size: info.Size(), Mode: int64(info.Mode()&0o100 | 0o600)}
}

// replaceFile writes a file under another name first, since another run may be reading it.
func replaceFile(name string, mode os.FileMode, write func(io.Writer) error) error {
	return atomicfile.Replace(name, func(f *os.File) error { return errors.Join(write(f), f.Chmod(mode)) })
}

// readArchive calls visit for each entry of a tar file that pack has written.
func readArchive(file string, visit func(*tar.Header, io.Reader) error) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()

	for r := tar.NewReader(f); ; {
		h, err := r.Next()
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return fmt.Errorf("%s: %w", file, err)
		case !filepath.IsLocal(h.Name):
			return fmt.Errorf("%s has a file outside of the directory: %q", file, h.Name)
		}
		if err := visit(h, r); err != nil {
			return err
		}
	}
}

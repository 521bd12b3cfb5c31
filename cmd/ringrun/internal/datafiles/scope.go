package datafiles

import (
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A Scope is where a program's data is looked for.
type Scope struct {
	// Dir is the working directory. If it is not a project's own, only the files at its top count.
	Dir string
	// Named are the absolute paths on the command line.
	Named []string
	// Omit are the absolute paths of the run's own files and folders.
	Omit []string
}

const (
	mostFolders = 5000   // of a Scope; the nearest count
	mostListed  = 50_000 // entries of one folder
)

// IsProject reports whether a folder may be a project's own. Folders such as /, /tmp and the home folder are not.
func IsProject(dir, home string) bool {
	info, err := os.Stat(dir)
	return err == nil && info.Mode()&os.ModeSticky == 0 && !IsWithin(home, dir)
}

// IsWithin reports whether path is dir, or lies below it.
func IsWithin(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel)
}

// IsEnvironment reports whether a folder is a virtual or conda environment.
func IsEnvironment(dir string) bool {
	return slices.ContainsFunc([]string{"pyvenv.cfg", "conda-meta"}, func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	})
}

// folders returns the folders of the scope, the nearest first. It follows links.
func (s Scope) folders() []string {
	home, _ := os.UserHomeDir() // without one, no path is in it
	var all, queue []string
	for _, path := range append([]string{s.Dir}, s.Named...) {
		switch info, err := os.Stat(path); {
		case err != nil:
		case !info.IsDir():
			all = append(all, filepath.Dir(path))
		case IsProject(path, home):
			queue = append(queue, path)
		case path == s.Dir:
			all = append(all, path)
		}
	}

	for i := 0; i < len(queue) && len(queue) < mostFolders; i++ {
		for path, entry := range s.entries(queue[i]) {
			if !entry.Type().IsRegular() && isFolder(path) && !IsEnvironment(path) {
				queue = append(queue, path)
			}
		}
	}
	return slices.Compact(append(all, queue[:min(len(queue), mostFolders)]...))
}

// entries yields the paths in a folder that may be data, in the order of their names.
func (s Scope) entries(folder string) iter.Seq2[string, fs.DirEntry] {
	return func(yield func(string, fs.DirEntry) bool) {
		file, err := os.Open(folder)
		if err != nil {
			return // the program cannot list it either
		}
		all, _ := file.ReadDir(mostListed)
		file.Close()

		slices.SortFunc(all, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
		for _, entry := range all {
			path := filepath.Join(folder, entry.Name())
			if !IsHidden(entry.Name()) && !slices.Contains(s.Omit, path) && !yield(path, entry) {
				return
			}
		}
	}
}

// name returns the path of a file from Dir, or else its absolute path. It returns false if the file is not in the scope.
func (s Scope) name(path string) (name string, set Set, isIn bool) {
	if slices.Contains(s.Omit, path) {
		return "", Set{}, false
	}
	if name, err := filepath.Rel(s.Dir, path); err == nil && filepath.IsLocal(name) {
		return name, SetOf(name), true
	}
	for _, named := range s.Named {
		if IsWithin(path, named) {
			return path, Set{named, filepath.Ext(path)}, true
		}
	}
	return "", Set{}, false
}

// path is the inverse of name.
func (s Scope) path(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(s.Dir, name)
}

func isFolder(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

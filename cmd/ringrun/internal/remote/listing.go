package remote

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// A listing describes some entries of a directory. The launcher and the hosts make theirs in the same way. Names are
// relative to the directory, or absolute if the command line has them so.
type listing struct {
	Files   map[string]listedFile
	Folders map[string]bool
	// IsCut has the entries with more than mostListed files, of which only some are listed.
	IsCut map[string]bool
}

// A listedFile is one version of a file.
type listedFile struct {
	Size     int64
	Modified int64 // in Unix nanoseconds
	Kind     datafiles.Kind
	Set      datafiles.Set
	IsResult bool // a run has written it

	// Sum is set where a comparison needs it; see inquiry.addSums.
	Sum string
}

// isCompared reports whether all hosts must have this version.
func (f listedFile) isCompared() bool { return f.Kind != datafiles.Other && !f.IsResult }

// mostListed limits the files of one entry that are compared.
const mostListed = 50000

// list describes entries of a project's directory, or paths that lead out of it. It leaves out the files that match own.
func (s *Project) list(entries []string, own datafiles.Patterns, written datafiles.Written) listing {
	l := listing{Files: map[string]listedFile{}, Folders: map[string]bool{}, IsCut: map[string]bool{}}
	anywhere := &Project{Root: s.Root, Omit: s.Omit}
	for _, entry := range entries {
		top := s.path(entry)
		_, isListed := l.Files[entry]
		if isListed || l.Folders[entry] || own.Match(entry, top) || (isFolder(top) && !s.mayBeRoot(top)) {
			continue
		}

		w := walk{project: anywhere, mostFiles: mostListed}
		w.add(top)
		for i, name := range w.names {
			path := s.path(name)
			set := datafiles.SetOf(name)
			if !filepath.IsLocal(entry) {
				name = entry + strings.TrimPrefix(path, top)
				set.Folder = entry
			}

			info := w.infos[i]
			switch {
			case own.Match(name, path):
			case info.IsDir():
				l.Folders[name] = true
			default:
				l.Files[name] = listedFile{
					Size: info.Size(), Modified: info.ModTime().UnixNano(),
					Kind: datafiles.KindOf(path, info.Mode()), Set: set, IsResult: written.Has(path, info.ModTime()),
				}
				if w.tooLarge() {
					l.IsCut[set.Folder] = true
				}
			}
		}
	}
	return l
}

// sets returns the sets of which the listing has all files, and at least one that is data. Files at the top that have no
// extension form none.
func (l listing) sets() map[datafiles.Set]bool {
	sets := map[datafiles.Set]bool{}
	for _, file := range l.Files {
		if file.Kind == datafiles.Data && !file.IsResult && !l.IsCut[file.Set.Folder] && file.Set != (datafiles.Set{Folder: "."}) {
			sets[file.Set] = true
		}
	}
	return sets
}

// hasData reports whether a file of the listing is data or settings.
func (l listing) hasData() bool {
	for _, file := range l.Files {
		if file.isCompared() {
			return true
		}
	}
	return false
}

func entryNames(dir string) (names []string) {
	entries, _ := os.ReadDir(dir) // a worker cannot list it either
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// topOf returns the entry at the top of the project that is or contains a file.
func topOf(name string) string {
	top, _, _ := strings.Cut(name, string(filepath.Separator))
	return top
}

package remote

import (
	"cmp"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
)

// The host's side of an inquiry: it looks at its directories, and decides nothing.

func (q *inquiry) answer() (found finding) {
	for _, path := range []string{q.Root, belowHome(q.Root, q.Home)} {
		if isFolder(path) && unix.Access(path, unix.X_OK) == nil {
			dir := q.describe(path)
			dir.IsBelowHome = path != q.Root
			found.Projects = append(found.Projects, dir)
		}
	}

	hasFiles := slices.ContainsFunc(found.Projects, func(dir *directory) bool { return len(dir.Files) > 0 })
	if home, err := os.UserHomeDir(); err == nil && q.AsksHome && !hasFiles {
		found.Home = q.describe(home)
	}
	return found
}

// A survey is the work on one directory.
type survey struct {
	*inquiry
	dir   *directory
	own   *Project
	log   *RunLog
	added additions
}

// describe compares a directory of this host with the launcher's list.
func (q *inquiry) describe(path string) *directory {
	dir := &directory{Path: path, Files: map[string]hostFile{}, OwnSets: map[dataSet]int64{}}
	s := survey{inquiry: q, dir: dir, own: q.at(path), log: readRunLog(path), added: readAdditions(path)}
	dir.IsCommon = !s.own.mayBeRoot(path)
	dir.WasUsed = s.log.hasRunOf(q.Root)
	dir.IsMadeByRun = !dir.WasUsed && s.isRunsOwn(".")
	dir.HasCode = slices.ContainsFunc(q.Code, s.has)

	s.compareFiles()
	s.findExtras()
	s.listEntries()

	dir.MissingNotes = slices.DeleteFunc(slices.Clone(q.Notes), s.has)
	dir.MissingFolders = slices.DeleteFunc(slices.Clone(q.Folders), s.has)
	if !dir.IsCommon {
		s.findBlocked()
	}

	// Other runs may have left results in the home folder, which show nothing about this one.
	dir.Arguments = slices.DeleteFunc(slices.Clone(q.Arguments), func(name string) bool {
		return !s.has(name) || s.isRunsOwn(name) || (dir.IsCommon && s.log.wrote(s.own.path(name)))
	})

	if q.IsScript {
		small, _ := s.own.files() // a worker cannot read them either
		dir.HasLarge = len(small.left) > 0
	}
	return dir
}

// has reports whether the directory has an entry of its own.
func (s survey) has(name string) bool {
	return exists(s.own.path(name)) && !s.added.has(name)
}

// isRunsOwn reports whether an entry is one of the run's folders, or holds nothing but the way to them.
func (s survey) isRunsOwn(name string) bool {
	path := s.own.path(name)
	if name == s.Program {
		return false
	}
	if name != "." && slices.Contains(s.own.Omit, path) {
		return true
	}
	if !slices.ContainsFunc(s.own.Omit, func(omitted string) bool { return isWithin(omitted, path) }) {
		return false
	}

	bases := entryNames(path)
	isUsers := func(base string) bool { return !s.isRunsOwn(filepath.Join(name, base)) }
	return len(bases) > 0 && !slices.ContainsFunc(bases, isUsers)
}

func (s survey) compareFiles() {
	// The small files come first, since labels and settings are corrected more often than bulk data.
	bySize := func(a, b string) int { return cmp.Or(cmp.Compare(s.Sizes[a], s.Sizes[b]), cmp.Compare(a, b)) }
	read := int64(0)
	for _, name := range slices.SortedFunc(maps.Keys(s.Sizes), bySize) {
		path := s.own.path(name)
		info, err := os.Stat(path)
		if err != nil || !info.Mode().IsRegular() || s.added.has(name) {
			continue
		}

		file := hostFile{IsChanged: info.Size() != s.Sizes[name], IsResult: s.log.wrote(path)}
		if !file.IsChanged && read+info.Size() <= folderBytes {
			file.Sum = entryAt(path).Hash
			file.IsChanged = file.Sum == "" // it cannot be read
			read += info.Size()
		}
		s.dir.Files[name] = file
	}
}

func (s survey) findBlocked() {
	for _, name := range slices.Concat(slices.Collect(maps.Keys(s.Sizes)), s.dir.MissingNotes) {
		if s.dir.has(name) || s.Sizes[name] > entryBytes {
			continue
		}

		// A folder or a broken link may have the name.
		path := s.own.path(name)
		_, err := os.Lstat(path)
		if (err == nil && !s.added.has(name)) || !mayWriteIn(filepath.Dir(path)) {
			s.dir.Blocked = append(s.dir.Blocked, name)
		}
	}
	slices.Sort(s.dir.Blocked)
}

// mostSampled is how many files of a folder in Extra are looked at for their type.
const mostSampled = 1000

func (s survey) findExtras() {
	isKnown := map[string]bool{}
	isTopType := map[string]bool{}
	for _, name := range s.Folders {
		isKnown[name] = true
	}
	for name := range s.Sizes {
		isKnown[name] = true
		if isAtTop(name) && filepath.Ext(name) != "" {
			isTopType[filepath.Ext(name)] = true
		}
	}

	for _, folder := range s.Folders {
		for _, base := range entryNames(s.own.path(folder)) {
			name := filepath.Join(folder, base)

			// The top of a directory may hold anything, so only files like the launcher's count there.
			if isKnown[name] || (folder == "." && !isTopType[filepath.Ext(name)]) {
				continue
			}
			if s.isOwnData(name) && !s.own.isForeign(s.own.path(name)) && !s.isRunsOwn(name) {
				s.dir.Extra = append(s.dir.Extra, name)
				s.addSets(name)
			}
		}
	}
	slices.Sort(s.dir.Extra)
}

func (s survey) isOwnData(name string) bool {
	return isData(name) && !s.added.has(name) && !s.log.wrote(s.own.path(name))
}

// addSets adds an entry of Extra to OwnSets.
func (s survey) addSets(entry string) {
	w := walk{project: s.own, mostFiles: mostSampled}
	w.add(s.own.path(entry))
	for _, name := range w.names {
		if info, err := os.Stat(s.own.path(name)); err == nil && !info.IsDir() && s.isOwnData(name) {
			s.dir.OwnSets[setOf(name)] = max(s.dir.OwnSets[setOf(name)], info.Size())
		}
	}
}

// mostEntries limits directory.Entries.
const mostEntries = 1000

func (s survey) listEntries() {
	for _, name := range entryNames(s.dir.Path) {
		if len(s.dir.Entries) == mostEntries {
			return
		}

		// A home folder may have a mount point whose server is gone, and which the program does not need.
		err := new(ownfiles.Queue).Do(s.own.path(name), func() error {
			if !s.mayBeRead(name) {
				return fs.ErrNotExist
			}
			return nil
		})
		if err == nil {
			s.dir.Entries = append(s.dir.Entries, name)
		}
	}
}

// mayBeRead reports whether an entry at the top belongs in directory.Entries.
func (s survey) mayBeRead(name string) bool {
	path := s.own.path(name)
	switch {
	case strings.HasPrefix(name, "."), name == pythonCache, name == s.Program, isEnvironment(path):
		return false
	case !s.has(name), s.isRunsOwn(name), s.added.fills(s.dir.Path, name):
		return false
	case s.IsScript && holdsPython(path): // a module that the user has deleted could still be imported
		return false
	}
	return !s.dir.IsCommon || !s.log.wroteForAnother(path, s.Root)
}

// holdsPython reports whether an entry is a Python file, or a folder with one.
func holdsPython(path string) bool {
	isPython := func(name string) bool { return strings.HasSuffix(name, ".py") }
	return isPython(path) || slices.ContainsFunc(entryNames(path), isPython)
}

func entryNames(dir string) (names []string) {
	entries, _ := os.ReadDir(dir) // a worker cannot list it either
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

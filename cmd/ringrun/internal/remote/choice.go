package remote

import (
	"cmp"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// The choice of the workers' directory on a host that does not see the launcher's disk. Nothing here touches a file: the
// launcher lists its project (inventory.go), the host describes its directories (inquiry.go), and its agent carries out
// the choice (place.go).
//
//	the host has data                        its workers start in
//	in the project's directory               that directory, to which the small files that it lacks are added
//	in its home folder                       the home folder; if that lacks a small file, a copy with the files of both
//	nowhere, or only in an old checkout      a copy of the project
//
// The project's directory has the launcher's path, or the same path below the host's home folder. A file of the host is
// never replaced. choice_test.go compares the outcome with that of each release.

// A programKind matters because the releases have looked for the data of each kind in other places.
type programKind int

const (
	goProgram       programKind = iota // or any other executable
	script                             // at the top of its project
	subfolderScript                    // release 01b817e started it in the home folder
)

// A launch is what the launcher knows before it asks a host.
type launch struct {
	*inventory
	kind programKind

	// hasSites is set if the peers may have data of their own. Nothing is then added to a host's data. A Go program gets no
	// copy either.
	hasSites bool
}

// A choice says what a host's workers see.
type choice struct {
	// own is the host's directory from which the workers read, or the checkout that isCopy replaces. It may be nil.
	own *directory
	// isCopy is set if the host gets the whole project.
	isCopy bool

	// add are the files that own gets, and folders the empty folders. held are those that would mix with its own data.
	add, folders, held []string

	// base is set if the workers start in a copy that also shows entries of that directory. With add it is own, which
	// cannot take the files. The entries of taken appear file by file, and those of linked as a whole.
	base          *directory
	taken, linked []string
}

func (l launch) choose(found finding) choice {
	dir := l.projectDirectory(found)
	isCheckout := dir != nil && l.isCheckout(dir)

	switch {
	case dir != nil && l.hasData(dir):
		return l.inProject(dir)
	case isCheckout && !dir.IsBelowHome: // the releases have preferred the launcher's path, but not the other one
		return l.inProject(dir)
	case found.Home != nil && l.homeHasData(found.Home):
		return l.complete(found.Home)
	case isCheckout:
		return l.inProject(dir)
	case l.getsNothing() && len(found.Projects) > 0: // else the agent would take the folder that a run has made
		return choice{own: found.Home}
	case l.getsNothing():
		return choice{}
	case dir != nil && !dir.IsCommon:
		return l.copyWith(dir, anyName)
	case dir == nil && found.Home != nil:
		return l.copyWith(found.Home, l.mayReadAtHome)
	}
	return choice{isCopy: true}
}

func (l launch) getsNothing() bool { return l.hasSites && l.kind == goProgram }

// projectDirectory returns the first of the directories that has data, or else the first that a user has made; or nil.
func (l launch) projectDirectory(found finding) *directory {
	dirs := slices.DeleteFunc(slices.Clone(found.Projects), func(dir *directory) bool { return dir.IsMadeByRun })
	if len(dirs) == 0 {
		return nil
	}
	return dirs[max(slices.IndexFunc(dirs, l.hasData), 0)]
}

// hasData reports whether a directory with the project's path has data of this project.
func (l launch) hasData(dir *directory) bool {
	if len(dir.Files) > 0 || len(dir.Arguments) > 0 || dir.WasUsed {
		return true
	}

	// Files that only the host has may belong to another project with the same name. For a script, every release has assumed
	// that if the launcher has such files too.
	for set := range dir.OwnSets {
		if set.Folder != "." && (l.kind != script || l.hasSites || !l.hasSet(set)) {
			return true
		}
	}
	isOnlyThere := func(name string) bool { return isData(name) && !l.has(name) }
	return l.isCheckout(dir) && slices.ContainsFunc(dir.Entries, isOnlyThere)
}

// isCheckout reports whether a directory belongs to the project, whatever data it has.
func (l launch) isCheckout(dir *directory) bool {
	needsHostsData := l.kind == goProgram && (l.hasSites || !l.hasSmallData())
	return dir.HasCode || needsHostsData || l.kind == subfolderScript
}

// hasSmallData reports whether a copy would have any data.
func (l launch) hasSmallData() bool {
	return slices.ContainsFunc(l.names, func(name string) bool {
		_, isData := l.sizes[name]
		return isData
	})
}

// homeHasData reports whether the home folder has data of this project.
func (l launch) homeHasData(home *directory) bool {
	if len(home.Arguments) > 0 {
		return true
	}
	if !l.hasSmallData() && slices.ContainsFunc(home.Entries, l.mayReadAtHome) {
		return true
	}

	var all, shared int64
	for name, size := range l.sizes {
		all += size
		if file, isThere := home.Files[name]; !isThere || file.IsResult {
			continue
		}

		// No release has preferred small files of the home folder to those of a script.
		switch {
		case !l.has(name), l.getsNothing():
			return true
		case l.kind == goProgram && (!isAtTop(name) || l.isNamed(name)):
			return true
		case l.kind == goProgram:
			shared += size
		}
	}

	// A few names at the top, such as nohup.out, are equal by chance.
	return shared > all/2
}

func (l launch) mayReadAtHome(name string) bool {
	return l.kind == goProgram || slices.Contains(l.quoted, name)
}

func anyName(string) bool { return true }

// inProject returns the choice for a directory that belongs to the project.
func (l launch) inProject(dir *directory) choice {
	if !l.isReplaceable(dir) {
		return l.complete(dir)
	}

	// Settings that only an old checkout has are probably ones that the user has deleted.
	c := l.copyWith(dir, func(name string) bool { return !dir.IsCommon && !(dir.HasCode && isSettings(name)) })
	c.own = dir
	return c
}

// isReplaceable reports whether a directory is a checkout for which a copy stands in.
func (l launch) isReplaceable(dir *directory) bool {
	missing := l.missing(dir)
	if l.kind == goProgram {
		return !l.hasSites && !l.hasData(dir) && slices.ContainsFunc(missing, l.has)
	}

	// A script's checkout may also have an old version of the data, if the copy has all that the checkout has.
	for name := range dir.Files {
		if !l.has(name) {
			return false
		}
	}
	if dir.HasLarge || (l.hasSites && len(l.ownSets(dir)) > 0) {
		return false
	}
	changed := dir.changed()
	return slices.ContainsFunc(changed, isSettings) || (len(missing) > 0 && len(changed) == 0)
}

// missing returns the data files that a directory lacks.
func (l launch) missing(dir *directory) []string {
	names := slices.Sorted(maps.Keys(l.sizes))
	return slices.DeleteFunc(names, dir.has)
}

// complete returns the choice that gives a directory's workers the files that it lacks.
func (l launch) complete(dir *directory) choice {
	c := choice{own: dir, folders: l.emptyFolders(dir)}
	if l.hasSites {
		return c
	}

	c.add, c.held = l.lacking(dir)
	needsFolders := len(c.folders) > 0 && len(l.sizes) > 0
	c.add = append(c.add, dir.MissingNotes...)
	slices.Sort(c.add)
	if !dir.IsCommon && !slices.ContainsFunc(c.add, dir.isBlocked) {
		return c
	}

	// A README is no reason to leave the directory in which the program has worked so far.
	if !slices.ContainsFunc(c.add, isData) && !(dir.IsCommon && needsFolders) {
		c.add = nil
		return c
	}

	c.base = dir
	for _, name := range slices.Concat(slices.Collect(maps.Keys(dir.Files)), dir.Arguments) {
		c.taken = append(c.taken, topOf(name))
	}
	l.show(&c, dir.Entries)
	return c
}

// lacking sorts the data files that a directory lacks, and that are small enough to be sent.
func (l launch) lacking(dir *directory) (add, held []string) {
	ownSets := l.ownSets(dir)
	bySet := map[dataSet][]string{}
	for _, name := range l.missing(dir) {
		bySet[setOf(name)] = append(bySet[setOf(name)], name)
	}

	for set, names := range bySet {
		if !l.maySendFromLarge(dir, set, names) {
			names = slices.DeleteFunc(names, func(name string) bool { return !l.has(name) })
		}
		for _, name := range names {
			if ownSets[set] && !l.isNamed(name) {
				held = append(held, name)
			} else {
				add = append(add, name)
			}
		}
	}

	slices.SortFunc(add, func(a, b string) int { return cmp.Or(cmp.Compare(l.sizes[a], l.sizes[b]), cmp.Compare(a, b)) })
	total := int64(0)
	add = slices.DeleteFunc(add, func(name string) bool {
		total += l.sizes[name]
		return total > folderBytes
	})
	slices.Sort(held)
	return add, held
}

// maySendFromLarge reports whether the missing files of a set are sent although their folder is too large for a copy, as
// the labels beside the images are. The host must have that folder, and the files must be within the limits together.
func (l launch) maySendFromLarge(dir *directory, set dataSet, names []string) bool {
	bytes := int64(0)
	for _, name := range names {
		bytes += l.sizes[name]
	}
	if set.Folder == "." || bytes > entryBytes || len(names) > entryFiles {
		return false
	}

	for name := range dir.Files {
		if topOf(name) == set.Folder {
			return true
		}
	}
	for own := range dir.OwnSets {
		if own.Folder == set.Folder {
			return true
		}
	}
	return false
}

// A dataSet stands for the files of one type below one folder at the top of the project, or at the top itself. Programs
// list such files, so a mix of the host's and the launcher's would be data that neither has.
type dataSet struct {
	Folder    string // "." for the top
	Extension string
}

func setOf(name string) dataSet {
	set := dataSet{Folder: topOf(name), Extension: filepath.Ext(name)}
	if isAtTop(name) {
		set.Folder = "."
	}
	return set
}

// hasSet reports whether the launcher has files of a set.
func (l launch) hasSet(set dataSet) bool {
	for name := range l.sizes {
		if setOf(name) == set {
			return true
		}
	}
	return false
}

// ownSets returns the sets of which a directory has its own version.
func (l launch) ownSets(dir *directory) map[dataSet]bool {
	sets := map[dataSet]bool{}
	for set, largest := range dir.OwnSets {
		// Beside the launcher's data, a further small file at the top may be anything.
		isChance := set.Folder == "." && len(dir.Files) > 0
		if largest > entryBytes || !(isChance || isSettings(set.Extension)) {
			sets[set] = true
		}
	}

	// A script tells only when it runs whether its sites keep their data, and then it is too late to hold a file back.
	for _, name := range dir.changed() {
		if l.kind != goProgram && !isSettings(name) {
			sets[setOf(name)] = true
		}
	}
	return sets
}

// mostFolders limits the empty folders that are created.
const mostFolders = 100

// emptyFolders returns the folders without code that a directory lacks. A program may save into one.
func (l launch) emptyFolders(dir *directory) (folders []string) {
	hasCode := foldersOf(slices.Values(l.code))
	for _, name := range dir.MissingFolders {
		if l.has(name) && !hasCode[name] && len(folders) < mostFolders {
			folders = append(folders, name)
		}
	}
	return folders
}

// copyWith returns the choice of a copy of the project. The program may also read files that only the host has, so the copy
// shows the chosen entries of a directory, where they hide none of the project's data and join none of its sets.
func (l launch) copyWith(dir *directory, isChosen func(name string) bool) choice {
	isFilled := map[string]bool{}
	isSet := map[dataSet]bool{}
	for _, name := range slices.Concat(slices.Collect(maps.Keys(l.sizes)), l.code) {
		if l.has(name) {
			isFilled[topOf(name)] = true
		}
		isSet[setOf(name)] = filepath.Ext(name) != ""
	}

	c := choice{isCopy: true, base: dir}
	l.show(&c, slices.DeleteFunc(slices.Clone(dir.Entries), func(name string) bool {
		return !isChosen(name) || !isData(name) || isFilled[name] || isSet[setOf(name)]
	}))
	return c
}

// show adds entries of the base to a choice. Those that the project has too are taken, since both may have files there.
func (l launch) show(c *choice, entries []string) {
	for _, name := range entries {
		if l.has(name) || slices.Contains(l.left, name) {
			c.taken = append(c.taken, name)
		}
	}
	slices.Sort(c.taken)
	c.taken = slices.Compact(c.taken)
	c.linked = slices.DeleteFunc(slices.Clone(entries), func(name string) bool { return slices.Contains(c.taken, name) })
}

func isAtTop(name string) bool { return topOf(name) == name }

// topOf returns the entry at the top of the project that is or contains a file.
func topOf(name string) string {
	top, _, _ := strings.Cut(name, string(filepath.Separator))
	return top
}

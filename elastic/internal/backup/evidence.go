package backup

import (
	"cmp"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Evidence has the means to tell the files of a run from those of other programs. All its paths are absolute.
//
// Without privileges, Linux tells a process only about its own writes. Following another process, by ptrace or seccomp,
// would make each open wait for the follower, and would disable setuid programs. So each process reports what it writes
// to the Record. For a write that no process could report, the user must have named the file, or it must be derived from
// a reported one; see unreported.go.
type Evidence struct {
	// Record is the path of the host's Record.
	Record string `json:"record,omitempty"`
	// Roots are where the program is expected to write. The first is its working directory.
	Roots []string `json:"roots,omitempty"`
	// Private are folders of ringrun itself. A root within one is an exception.
	Private []string `json:"private,omitempty"`

	// Patterns match the files and folders that the user has declared as results.
	Patterns []string `json:"patterns,omitempty"`
	// NewArguments are the paths on the command line that did not exist at the start, and OldArguments the files that did.
	NewArguments []string `json:"new_arguments,omitempty"`
	OldArguments []string `json:"old_arguments,omitempty"`
	// Program lists the files of the program, unless it is a script that reports all its writes.
	Program []string `json:"program,omitempty"`

	// IsRemote is set if the results are likely to be fetched from this host.
	IsRemote bool `json:"is_remote,omitempty"`
}

// A Change is a file that has changed.
type Change struct {
	Path string
	Info fs.FileInfo
	// IsOwn is set if the run has written the file. Otherwise its writer is unknown.
	IsOwn bool
	// MayBeSaved is set for another file if it has changed during a save whose writes could not all be reported, or while
	// a Go program was about to exit.
	MayBeSaved bool
	// Save is the save that has written this version of the file, if that is known.
	Save Save
}

// A Save identifies a save. The zero Save is none.
type Save struct {
	// Order is greater for a save that comes after more steps, on whichever host. Their clocks may differ.
	Order uint64
	Began time.Time
}

// Changes returns the files that have changed since a time, with the run's own first. It looks for others below the roots
// until the deadline.
func (r *Record) Changes(since, deadline time.Time) []Change {
	q := r.inquireSince(since)
	for path, info := range Files(r.evidence.Roots, deadline) {
		q.addFound(path, info)
	}
	return append(q.own, q.unknown...)
}

// OwnChanges returns those of Changes that are known without a search.
func (r *Record) OwnChanges(since time.Time) []Change { return r.inquireSince(since).own }

// CopyAt returns what is known of a file in a Store: its save, and whether its name begins at the root.
func (r *Record) CopyAt(path string) (save Save, isOutside bool) {
	r.update()
	r.mu.Lock()
	defer r.mu.Unlock()
	d := r.facts.held[path]
	return d.save(), d.isOutside
}

func (r *Record) inquireSince(since time.Time) *inquiry {
	during := period{since, time.Now().Add(24 * time.Hour)} // a file server's clock may be ahead
	q := r.newInquiry(during.includes)

	// Compilers and downloads keep their caches among the temporary files.
	maps.DeleteFunc(q.facts.files, q.isTemporary)
	maps.DeleteFunc(q.facts.folders, q.isTemporary)

	q.addReported()
	q.addDerived()
	return q
}

// An inquiry sorts the files that have changed at certain times by their writer.
type inquiry struct {
	Evidence
	facts    facts
	isInTime func(changed time.Time) bool
	realDir  string // the working directory without symbolic links

	seen         map[string]bool // by path without symbolic links
	own, unknown []Change
}

func (r *Record) newInquiry(isInTime func(time.Time) bool) *inquiry {
	e := r.evidence
	return &inquiry{
		Evidence: e, facts: r.read(), isInTime: isInTime,
		realDir: resolve(e.Roots[0]), seen: map[string]bool{},
	}
}

// addReported adds the files that the user has declared, and those in the record.
func (q *inquiry) addReported() {
	var declared []string
	for _, pattern := range q.Patterns {
		matches, _ := filepath.Glob(pattern) // the launcher has checked it
		declared = append(declared, matches...)
	}
	for path, info := range walk(declared, time.Now().Add(time.Minute), -1) {
		q.addOwn(path, info)
	}

	paths := slices.AppendSeq(slices.Clone(q.NewArguments), maps.Keys(q.facts.files))
	paths = append(paths, q.namedPaths()...)
	for path := range Files(slices.Collect(maps.Keys(q.facts.folders)), time.Now().Add(searchTime)) {
		paths = append(paths, path)
	}
	for i, path := range paths {
		paths[i] = q.fromRoot(path)
	}
	paths = slices.DeleteFunc(paths, q.isHousekeeping)

	// Of two paths to one file, the nearer gives it its name.
	depth := func(path string) int { return strings.Count(NameOf(path, q.Roots[0]), string(filepath.Separator)) }
	slices.SortFunc(paths, func(a, b string) int { return cmp.Or(cmp.Compare(depth(a), depth(b)), cmp.Compare(a, b)) })
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil {
			q.addOwn(path, info)
		}
	}
}

// fromRoot spells a path within the working directory as the first root does, which may have symbolic links.
func (q *inquiry) fromRoot(path string) string {
	if name, isInside := below(q.realDir, path); isInside {
		return filepath.Join(q.Roots[0], name)
	}
	return path
}

func (q *inquiry) addOwn(path string, info fs.FileInfo) {
	if !q.admit(path, info) {
		return
	}

	change := Change{Path: path, Info: info, IsOwn: true}
	if d := q.facts.held[path]; d.matches(info) {
		change.Save = d.save()
	}
	q.own = append(q.own, change)
}

// namedPaths returns the files that the command line names, if a program has changed them while it could report nothing.
func (q *inquiry) namedPaths() (paths []string) {
	if len(q.Program) == 0 {
		return nil
	}

	for path, info := range Files(slices.Concat(q.OldArguments, q.NewArguments), time.Now().Add(searchTime)) {
		if !q.facts.isCompleteAt(changeTime(info)) {
			paths = append(paths, path)
		}
	}
	return paths
}

// addFound adds a file that a search has found. addReported must come first.
func (q *inquiry) addFound(path string, info fs.FileInfo) {
	if q.admit(path, info) && !q.isHousekeeping(path) {
		changed := changeTime(info)
		mayBeSaved := anyIncludes(q.facts.unreported, changed) || anyIncludes(q.facts.partial, changed) || q.facts.isEndingAt(changed)
		q.unknown = append(q.unknown, Change{Path: path, Info: info, MayBeSaved: mayBeSaved})
	}
}

// admit returns true once for each regular file that has changed in time.
func (q *inquiry) admit(path string, info fs.FileInfo) bool {
	if !info.Mode().IsRegular() || !q.isInTime(changeTime(info)) {
		return false
	}

	path = resolve(path)
	isNew := !q.seen[path]
	q.seen[path] = true
	return isNew
}

func (q *inquiry) isTemporary(path string, _ bool) bool {
	_, isSaved := q.facts.held[path]
	home, _ := os.UserHomeDir()
	return !isSaved && isBelowAny([]string{os.TempDir()}, path) && !isBelowAny(append([]string{q.realDir, home}, q.Roots...), path)
}

var (
	hiddenPath = regexp.MustCompile(`(^|/)(\.[^/]|__pycache__/)`)
	systemPath = regexp.MustCompile(`^/(proc|sys|dev)/`)
)

// isHousekeeping reports whether a file is hidden, as caches are, or belongs to ringrun or to the system.
func (e Evidence) isHousekeeping(path string) bool {
	isPrivate := isBelowAny(e.Private, path)
	for _, root := range e.Roots {
		name, isInside := below(root, path)
		if isInside && !hiddenPath.MatchString(name) && isBelowAny(e.Private, root) == isPrivate {
			return false
		}
	}
	return isPrivate || hiddenPath.MatchString(path) || systemPath.MatchString(path)
}

// below returns the path from dir, if it leads to dir or into it.
func below(dir, path string) (name string, isInside bool) {
	name, err := filepath.Rel(dir, path)
	return name, err == nil && filepath.IsLocal(name)
}

func isBelowAny(dirs []string, path string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool {
		_, isInside := below(dir, path)
		return isInside
	})
}

// resolve returns a path without symbolic links, if it exists.
func resolve(path string) string {
	resolved, _ := filepath.EvalSymlinks(path)
	return cmp.Or(resolved, path)
}

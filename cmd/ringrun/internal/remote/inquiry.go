package remote

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/gob"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// An inquiry asks a host what it has of a program's data. It holds names and sizes, and nothing of the contents. Both
// ends are the same build, and gob keeps names that are not UTF-8.
type inquiry struct {
	Project
	Inner, Outer        listing
	Entries, OuterNames []string // see inventory
	Own                 datafiles.Patterns

	AsksHome bool
	// NeedsSums is set if the files are compared, and NeedsAllSums if those that the launcher lacks are too.
	NeedsSums, NeedsAllSums bool
	// Age is for how long this host has been in the run, if it has been asked before. Newer files may be the run's.
	Age time.Duration
}

// A finding is the host's answer.
type finding struct {
	// Dir is the host's own directory for the project, or nil. That is the home folder if it has some of the project's data.
	Dir *directory
	// Home is the home folder otherwise, if the inquiry asks for it.
	Home *directory
	// Outer lists the paths on the command line that lead out of the project.
	Outer listing
}

// A directory describes one of a host's. The files that ringrun has added in earlier runs count as absent.
type directory struct {
	Path    string
	Entries listing

	IsCommon   bool // it is a home folder or one such as /tmp, of which only the launcher's entries are listed
	IsReadOnly bool
}

// ask returns a host's answer. self is the path of ringrun there. There is no timeout, since the data may have any size.
func (r *Remote) ask(ctx context.Context, self string, q inquiry) (found finding, err error) {
	if r.Host.Local {
		return q.answer(), nil
	}

	var question, stdout bytes.Buffer
	if err := gob.NewEncoder(&question).Encode(q); err != nil {
		return found, err
	}
	if err := r.run(ctx, "exec "+proc.Quote(self)+" _inquire", question.Bytes(), &stdout); err != nil {
		return found, err
	}

	_, answer, _ := strings.Cut(stdout.String(), Marker)
	answer, _, _ = strings.Cut(answer, "\n")
	err = gob.NewDecoder(base64.NewDecoder(base64.StdEncoding, strings.NewReader(answer))).Decode(&found)
	return found, err
}

// RunInquiry answers the inquiry on standard input. It is the hidden command _inquire.
func RunInquiry() error {
	AvoidReadOnlyHome() // as the agent does, whose records the answer needs

	var q inquiry
	if err := gob.NewDecoder(os.Stdin).Decode(&q); err != nil {
		return err
	}

	var answer bytes.Buffer
	if err := gob.NewEncoder(&answer).Encode(q.answer()); err != nil {
		return err
	}
	_, err := io.WriteString(os.Stdout, Marker+base64.StdEncoding.EncodeToString(answer.Bytes())+"\n")
	return err
}

func (q *inquiry) answer() (found finding) {
	written := datafiles.ReadWritten()
	for _, path := range []string{q.Root, belowHome(q.Root, q.Home)} {
		if found.Dir == nil && isFolder(path) && unix.Access(path, unix.X_OK) == nil && !q.at(path).holdsOnlyRunFolders(path) {
			found.Dir = q.describe(path, written)
		}
	}
	if home, err := os.UserHomeDir(); err == nil && found.Dir == nil && q.AsksHome {
		found.Home = q.describe(home, written)
		if q.hasProjectData(found.Home) {
			found.Dir, found.Home = found.Home, nil
		}
	}

	sums := datafiles.OpenSums(q.Root)
	defer sums.Save()
	place, outer := q.at(q.Root), slices.Clone(q.OuterNames)
	if found.Dir != nil {
		place = q.at(found.Dir.Path)
		q.addSums(found.Dir.Entries, q.Inner, place, sums)
	} else { // from a copy, a path such as ../data leads nowhere
		outer = slices.DeleteFunc(outer, func(name string) bool { return !filepath.IsAbs(name) })
	}
	found.Outer = q.listOwn(place, outer, written)
	q.addSums(found.Outer, q.Outer, place, sums)
	return found
}

func (q *inquiry) describe(path string, written datafiles.Written) *directory {
	own := q.at(path)
	dir := &directory{Path: path, IsCommon: !own.mayBeRoot(path), IsReadOnly: !mayWriteIn(path)}
	entries := q.Entries
	if !dir.IsCommon {
		entries = append(entryNames(path), entries...)
	}

	dir.Entries = q.listOwn(own, entries, written)
	for name := range readAdditions(path) {
		delete(dir.Entries.Files, name)
		delete(dir.Entries.Folders, name)
	}
	return dir
}

func (q *inquiry) listOwn(own *Project, entries []string, written datafiles.Written) listing {
	l := own.list(entries, q.Own, written)
	since := time.Now().Add(-q.Age).UnixNano()
	for name, file := range l.Files {
		if q.Age > 0 && file.Modified > since {
			file.IsResult = true
			l.Files[name] = file
		}
	}
	return l
}

// hasProjectData reports whether a home folder has one of the project's data files, or data that the command line names and
// that the project lacks.
func (q *inquiry) hasProjectData(home *directory) bool {
	hasEntry := map[string]bool{}
	for _, name := range slices.Concat(slices.Collect(maps.Keys(q.Inner.Files)), slices.Collect(maps.Keys(q.Inner.Folders))) {
		hasEntry[topOf(name)] = true
	}

	for name, file := range home.Entries.Files {
		if file.isCompared() && (q.Inner.Files[name].isCompared() || !hasEntry[topOf(name)]) {
			return true
		}
	}
	return false
}

// sameTime stands in for the checksum of a file that is taken to be the launcher's.
const sameTime = "same time"

// addSums reads the files whose sizes do not decide the comparison. Beyond the smallest folderBytes, a file that has the
// launcher's time to the nanosecond is a copy of the launcher's, as for rsync.
func (q *inquiry) addSums(own, launcher listing, place *Project, sums *datafiles.Sums) {
	bySize := func(a, b string) int {
		return cmp.Or(cmp.Compare(own.Files[a].Size, own.Files[b].Size), cmp.Compare(a, b))
	}
	read := int64(0)
	for _, name := range slices.SortedFunc(maps.Keys(own.Files), bySize) {
		file := own.Files[name]
		theirs, isShared := launcher.Files[name]
		isNeeded := (isShared && theirs.isCompared() && theirs.Size == file.Size) || (!isShared && q.NeedsAllSums)
		if !q.NeedsSums || !file.isCompared() || !isNeeded {
			continue
		}

		read += file.Size
		if isShared && read > folderBytes && file.Modified == theirs.Modified && file.Modified%int64(time.Second) != 0 {
			file.Sum = sameTime
		} else {
			file.Sum = sums.Of(place.path(name))
		}
		own.Files[name] = file
	}
}

// holdsOnlyRunFolders reports whether a folder holds nothing but the way to the run's own, such as that of -checkpoint. A run
// has then created it.
func (s *Project) holdsOnlyRunFolders(path string) bool {
	if path != s.Root && slices.Contains(s.Omit, path) {
		return isFolder(path)
	}
	if !slices.ContainsFunc(s.Omit, func(omitted string) bool { return isWithin(omitted, path) }) {
		return false
	}

	inner := entryPaths(path)
	return len(inner) > 0 && !slices.ContainsFunc(inner, func(path string) bool { return !s.holdsOnlyRunFolders(path) })
}

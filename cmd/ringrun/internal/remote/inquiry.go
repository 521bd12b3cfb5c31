package remote

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/gob"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// An inquiry asks a host whether it has a program's data. It holds names and sizes, and nothing of the contents. Both
// ends are the same build, and gob keeps names that are not UTF-8.
type inquiry struct {
	Project
	Sizes   map[string]int64
	Folders []string

	// The host has the data in Root, or else in its home folder, if that has an entry with one of these names.
	InRoot, InHome []string
	// MayReplace is set if a copy can stand in for an outdated Root.
	MayReplace bool
}

// anyEntry stands in an inquiry for all names.
const anyEntry = "*"

// A finding is the host's answer. All names are relative to Dir, and sorted.
type finding struct {
	Dir string // "": the host lacks the data

	Sums           map[string]string // of the files with the launcher's size
	Resized        []string
	Missing        []string
	Extra          []string
	MissingFolders []string
	// Unread are the files with the launcher's size that are too large for Sums.
	Unread []string

	// HasLarge is set if Dir has entries that no copy could have.
	HasLarge bool
	// Unrelated are the folders that share only their name with the project, or with one in it.
	Unrelated []string
}

// inquiryWait is enough to read folderBytes from a slow disk.
const inquiryWait = 5 * time.Minute

// ask returns a host's answer. self is the path of ringrun there.
func (r *Remote) ask(ctx context.Context, self string, q inquiry) (found finding, err error) {
	if r.Host.Local {
		return q.answer(), nil
	}

	// Often the first login has told enough.
	switch {
	case !r.hasRoot && len(q.InHome) == 0:
		return finding{}, nil
	case r.hasRoot && len(q.Sizes)+len(q.Folders) == 0 && slices.Contains(q.InRoot, "."):
		return finding{Dir: q.Root}, nil
	}

	ctx, cancel := context.WithTimeoutCause(ctx, inquiryWait, fmt.Errorf("no answer within %v", inquiryWait))
	defer cancel()

	var stdin, stdout, stderr bytes.Buffer
	if err := gob.NewEncoder(&stdin).Encode(q); err != nil {
		return found, err
	}
	cmd := ShellOn(ctx, r.Host, "exec "+proc.Quote(self)+" _inquire")
	cmd.Stdin = &stdin
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := proc.RunGuarded(cmd, r.guard); err != nil {
		return found, ShellError(ctx, r.Host.Name, err, stderr.Bytes())
	}

	_, answer, _ := strings.Cut(stdout.String(), Marker)
	answer, _, _ = strings.Cut(answer, "\n")
	err = gob.NewDecoder(base64.NewDecoder(base64.StdEncoding, strings.NewReader(answer))).Decode(&found)
	return found, err
}

// RunInquiry answers the inquiry on standard input. It is the hidden command _inquire.
func RunInquiry() error {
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

func (q *inquiry) answer() finding {
	if unix.Access(q.Root, unix.X_OK) == nil && isFolder(q.Root) && hasEntry(q.Root, q.InRoot, anyPath) {
		return q.describe(q.Root)
	}

	var found finding
	if len(entryNames(q.Root)) > 0 {
		found.Unrelated = []string{q.Root}
	}
	home, err := os.UserHomeDir()
	if err != nil || len(q.InHome) == 0 {
		return found
	}

	// Other projects may have left results there, which show nothing about this one.
	log := readRunLog(home)
	isUsers := func(path string) bool { return !strings.HasPrefix(filepath.Base(path), ".") && !log.wrote(path) }
	if hasEntry(home, q.InHome, isUsers) {
		return q.describe(home)
	}

	for _, name := range q.Folders {
		if path := filepath.Join(home, name); name != "." && filepath.Dir(name) == "." && isFolder(path) {
			found.Unrelated = append(found.Unrelated, path)
		}
	}
	return found
}

func anyPath(string) bool { return true }

// hasEntry reports whether a folder has an entry that counts, and that has one of the names.
func hasEntry(dir string, names []string, counts func(path string) bool) bool {
	if slices.Contains(names, anyEntry) {
		names = entryNames(dir)
	}
	return slices.ContainsFunc(names, func(name string) bool {
		path := filepath.Join(dir, name)
		return exists(path) && counts(path)
	})
}

func entryNames(dir string) (names []string) {
	entries, _ := os.ReadDir(dir) // a worker cannot list it either
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// describe compares a directory of this host with the launcher's list.
func (q *inquiry) describe(dir string) finding {
	found := finding{Dir: dir, Sums: map[string]string{}}

	// The small files come first, since labels and settings are corrected more often than bulk data.
	bySize := func(a, b string) int { return cmp.Or(cmp.Compare(q.Sizes[a], q.Sizes[b]), cmp.Compare(a, b)) }
	read := int64(0)
	for _, name := range slices.SortedFunc(maps.Keys(q.Sizes), bySize) {
		path := filepath.Join(dir, name)
		info, err := os.Stat(path)
		switch {
		case err != nil || !info.Mode().IsRegular():
			found.Missing = append(found.Missing, name)
		case info.Size() != q.Sizes[name]:
			found.Resized = append(found.Resized, name)
		case read+info.Size() > folderBytes:
			found.Unread = append(found.Unread, name)
		default:
			found.Sums[name] = entryAt(path).Hash
			read += info.Size()
		}
	}
	slices.Sort(found.Missing)

	found.Extra = q.findExtras(dir)
	for _, name := range q.Folders {
		if !exists(filepath.Join(dir, name)) {
			found.MissingFolders = append(found.MissingFolders, name)
		}
	}
	if q.MayReplace {
		own, _ := q.at(dir).files()
		found.HasLarge = len(own.left) > 0
	}
	return found
}

// findExtras returns the entries that only this host has, and that a program would find if it listed the launcher's data.
func (q *inquiry) findExtras(dir string) (extra []string) {
	isKnown := map[string]bool{}
	isTopKind := map[string]bool{}
	for _, name := range q.Folders {
		isKnown[name] = true
	}
	for name := range q.Sizes {
		isKnown[name] = true
		if filepath.Dir(name) == "." && filepath.Ext(name) != "" {
			isTopKind[filepath.Ext(name)] = true
		}
	}

	own := q.at(dir)
	log := readRunLog(dir)
	for _, folder := range q.Folders {
		for _, base := range entryNames(filepath.Join(dir, folder)) {
			name := filepath.Join(folder, base)

			// The top of a directory may hold anything, so only files like the launcher's count there.
			if isKnown[name] || !isData(name) || (folder == "." && !isTopKind[filepath.Ext(name)]) {
				continue
			}
			if path := own.path(name); !own.isForeign(path) && !log.wrote(path) {
				extra = append(extra, name)
			}
		}
	}
	slices.Sort(extra)
	return extra
}

// remark returns the value of Delivery.Remark.
func (found finding) remark() string {
	switch {
	case len(found.Unread) > 0:
		return fmt.Sprintf("; of %s only the size was compared with the launcher's", console.Few(found.Unread))
	case len(found.Unrelated) > 0:
		return fmt.Sprintf("; that host's own %s has none of the project's files, and is not used", console.Few(found.Unrelated))
	}
	return ""
}

package remote

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/gob"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// An inquiry asks a host what it has of a program's data. It holds names and sizes, and nothing of the contents. Both
// ends are the same build, and gob keeps names that are not UTF-8.
type inquiry struct {
	Project
	Sizes   map[string]int64 // of the data files
	Notes   []string
	Folders []string

	// Code are the files by which a checkout is recognised, and Program is the executable among them, or "".
	Code    []string
	Program string
	// Arguments may be paths, but are not in the launcher's project.
	Arguments []string

	IsScript bool
	AsksHome bool
}

// A finding is the host's answer.
type finding struct {
	// Projects are the directories at the launcher's path and at the same path below the home folder, if they exist.
	Projects []*directory
	Home     *directory // nil if the inquiry does not ask for it, or a project has one of the launcher's files
}

// A directory describes one of a host's. All names are relative to Path, and sorted. The files that ringrun has added in
// earlier runs count as absent.
type directory struct {
	Path string

	// Files are the launcher's data files that it has.
	Files                        map[string]hostFile
	MissingNotes, MissingFolders []string
	// Blocked are the missing files that cannot be created.
	Blocked []string
	// Arguments are those of the inquiry that it has.
	Arguments []string

	// Extra are the entries that only the host has, and that a program would find if it listed the launcher's data.
	Extra []string
	// OwnSets has the size of the largest file in or below Extra, for each set.
	OwnSets map[dataSet]int64
	// Entries are the names at its top that a program may read.
	Entries []string

	HasCode  bool
	HasLarge bool // it has entries that no copy could have; only for a script
	WasUsed  bool // workers of this project have started in it

	IsBelowHome bool // it does not have the launcher's path
	IsCommon    bool // it is a home folder or one such as /tmp, and not a project's own
	IsMadeByRun bool // it holds only the run's own folders, such as that of -checkpoint
}

// A hostFile is a host's version of a data file.
type hostFile struct {
	Sum       string // "" if it has another size, or is beyond the limit of what is read
	IsChanged bool   // the host compares the sizes, and then the launcher the sums
	IsResult  bool   // workers have written it
}

func (dir *directory) has(name string) bool {
	_, isThere := dir.Files[name]
	return isThere
}

func (dir *directory) isBlocked(name string) bool {
	_, found := slices.BinarySearch(dir.Blocked, name)
	return found
}

func (dir *directory) changed() []string {
	return dir.filesThat(func(f hostFile) bool { return f.IsChanged })
}

// unread returns the files of which only the size was compared.
func (dir *directory) unread() []string {
	return dir.filesThat(func(f hostFile) bool { return !f.IsChanged && f.Sum == "" })
}

func (dir *directory) filesThat(isChosen func(hostFile) bool) (names []string) {
	for name, file := range dir.Files {
		if isChosen(file) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// inquiryWait is enough to read folderBytes from a slow disk.
const inquiryWait = 5 * time.Minute

// ask returns a host's answer. self is the path of ringrun there.
func (r *Remote) ask(ctx context.Context, self string, q inquiry) (found finding, err error) {
	if r.Host.Local {
		return q.answer(), nil
	}

	ctx, cancel := context.WithTimeoutCause(ctx, inquiryWait, fmt.Errorf("no answer within %v", inquiryWait))
	defer cancel()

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

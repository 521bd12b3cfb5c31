package privacy

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/ringrun/ringrun/elastic/internal/statedir"
)

// A Budget is the record of all steps that have used one data set on this host. It is a file of JSON lines that only
// grows. A line has the whole History of one run so far, and the longest of each run counts. So the peers of a host,
// and runs at the same time, share the file without a lock.
type Budget struct {
	file *os.File
	read int64 // bytes
	runs map[string]History

	isUnverified bool // some line has that mark
}

// An entry is a line of the file.
type entry struct {
	Version int     `json:"version"`
	Run     string  `json:"run"`
	History History `json:"history"`

	// Unverified marks a run with a step whose samples may have affected each other.
	Unverified bool `json:"unverified,omitempty"`
}

const budgetVersion = 1

// OpenBudget opens or creates the Budget of a set in a folder. The default folder is among the user's state files.
func OpenBudget(dir, set string) (*Budget, error) {
	if dir == "" {
		var err error
		if dir, err = statedir.Path("budgets"); err != nil {
			return nil, err
		}
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}

	file, err := os.OpenFile(filepath.Join(dir, fileName(set)), os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	syncFolders(dir)

	b := &Budget{file: file, runs: map[string]History{}}
	if err := b.refresh(); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return b, nil
}

var unsafeInNames = regexp.MustCompile(`[^A-Za-z0-9_-]+`)

// fileName returns a name that people recognize, and that differs for any two sets on any file system.
func fileName(set string) string {
	hash := sha256.Sum256([]byte(set))
	return fmt.Sprintf("%.64s-%x.jsonl", unsafeInNames.ReplaceAllString(set, "_"), hash[:4])
}

// syncFolders makes a new file, and the new folders above it, outlast a loss of power. Not every system can do that.
func syncFolders(dir string) {
	for below := ""; dir != below; below, dir = dir, filepath.Dir(dir) {
		if f, err := os.Open(dir); err == nil {
			_ = f.Sync()
			f.Close()
		}
	}
}

// Path returns the name of the file.
func (b *Budget) Path() string { return b.file.Name() }

// Close closes the file.
func (b *Budget) Close() error { return b.file.Close() }

// Of returns the History of one run.
func (b *Budget) Of(run string) History { return b.runs[run] }

// IsUnverified reports whether any run was recorded as unverified.
func (b *Budget) IsUnverified() bool { return b.isUnverified }

// Spent returns the History of all runs.
func (b *Budget) Spent() (all History) {
	for _, run := range slices.Sorted(maps.Keys(b.runs)) {
		all = append(all, b.runs[run]...)
	}
	return all
}

// SpentWith is Spent, if a run had this History.
func (b *Budget) SpentWith(run string, h History) History {
	if h.Steps() <= b.runs[run].Steps() {
		return b.Spent()
	}
	changed := Budget{runs: maps.Clone(b.runs)}
	changed.runs[run] = h
	return changed.Spent()
}

// Record returns when the History of a run is on the disk. It also reads what other processes have recorded before.
func (b *Budget) Record(run string, h History, isUnverified bool) error {
	line, err := json.Marshal(entry{budgetVersion, run, h, isUnverified})
	if err != nil {
		return err
	}

	// The newline comes first, so that it ends a line which a crash has cut off.
	if _, err := fmt.Fprintf(b.file, "\n%s", line); err != nil {
		return err
	}
	if err := b.file.Sync(); err != nil {
		return err
	}
	return b.refresh()
}

// refresh reads the new lines. The last one may still be growing, so it is read again next time.
func (b *Budget) refresh() error {
	lines := bufio.NewReader(io.NewSectionReader(b.file, b.read, math.MaxInt64-b.read))
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if !b.take(line) {
			return fmt.Errorf("%s is damaged at byte %d, or was written by a later ringrun: restore it, since the privacy that was spent is not known without it", b.Path(), b.read)
		}
		if err != nil {
			return nil
		}
		b.read += int64(len(line))
	}
}

// take adds a line, and reports whether it is valid. One that is cut off is: its step was never sent.
func (b *Budget) take(line []byte) bool {
	line = bytes.Trim(line, "\ufeff\x00 \t\r\n")
	decoder := json.NewDecoder(bytes.NewReader(line))

	var e entry
	err := decoder.Decode(&e)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return true
	}
	if err != nil || decoder.InputOffset() < int64(len(line)) || e.Version != budgetVersion || len(e.History) == 0 || !e.History.Valid() {
		return false
	}

	b.isUnverified = b.isUnverified || e.Unverified
	if e.History.Steps() > b.runs[e.Run].Steps() {
		b.runs[e.Run] = e.History
	}
	return true
}

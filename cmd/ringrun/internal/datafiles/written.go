package datafiles

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/atomicfile"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// Written lists the files that this user's runs have written on this host, by their absolute paths. If the list is lost,
// they count as data again, which can only lead to a refusal.
type Written map[string]Result

// A Result is an entry of Written.
type Result struct {
	// Modified is the file's time. A later version is not a result, unless IsOpen is set.
	Modified time.Time `json:"modified"`
	// IsOpen is set while the run trains, and stays so if its agent is killed.
	IsOpen bool `json:"is_open,omitempty"`

	// Saved is the start of the save that has written the file, if one has. Checkpoint is then the run's -checkpoint.
	Saved      time.Time `json:"saved,omitzero"`
	Checkpoint string    `json:"checkpoint,omitempty"`
}

const (
	mostResults = 20_000 // the newest stay
	lockWait    = 10 * time.Second
)

func writtenFile() (string, error) {
	state, err := xdg.State()
	return filepath.Join(state, "ringrun", "written.json"), err
}

// ReadWritten returns this host's list.
func ReadWritten() Written { return ownfiles.Get(readWritten) }

func readWritten() Written {
	all := Written{}
	if file, err := writtenFile(); err == nil {
		text, _ := os.ReadFile(file) // no run may have written anything yet
		_ = json.Unmarshal(text, &all)
	}
	return all
}

// Has reports whether a run has written the version of a file that has this time.
func (w Written) Has(path string, modified time.Time) bool {
	result, isListed := w[path]
	return isListed && (result.IsOpen || modified.Equal(result.Modified))
}

// Record adds the entries to this host's list.
func (w Written) Record() {
	if len(w) == 0 {
		return
	}

	_ = ownfiles.Do(func() error {
		file, err := writtenFile()
		if err == nil {
			err = xdg.Make(filepath.Dir(file))
		}
		if err != nil {
			return err
		}

		ctx, cancel := context.WithTimeout(context.Background(), lockWait)
		defer cancel()
		if unlock, err := filelock.Wait(ctx, file+".lock"); err == nil { // otherwise the entries of another run may be lost
			defer unlock()
		}

		all := readWritten()
		if all == nil {
			all = Written{}
		}
		maps.Copy(all, w)
		all.dropOldest()
		return atomicfile.Replace(file, func(f *os.File) error { return json.NewEncoder(f).Encode(all) })
	})
}

func (w Written) dropOldest() {
	if len(w) <= mostResults {
		return
	}
	newestFirst := slices.SortedFunc(maps.Keys(w), func(a, b string) int {
		return cmp.Or(w[b].Modified.Compare(w[a].Modified), cmp.Compare(a, b))
	})
	for _, path := range newestFirst[mostResults:] {
		delete(w, path)
	}
}

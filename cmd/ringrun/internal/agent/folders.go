package agent

import (
	"cmp"
	"fmt"
	"os"
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// checkFolders returns an error if a replacement needs a file system that hangs. Starting it would block the agent, which
// could then no longer stop its other workers. dir is where workers start.
func checkFolders(probes *ownfiles.Queue, s Start, dir string) error {
	if !s.Follows || dir == "" {
		return nil
	}

	// A worker can do without the state folder. After this probe it gets no paths in one that hangs.
	state, _ := xdg.State()
	_ = ownfiles.Get(func() error { return probe(state) })

	cache, _ := xdg.Cache()
	output := s.Output
	if output == runs.DefaultOutput {
		output = state
	}
	for _, path := range []string{dir, s.Path, cache, output} {
		if probes.Try(path, func() error { return probe(path) }) == ownfiles.ErrHangs {
			return fmt.Errorf("%s: %w: check its disk or file server", cmp.Or(probes.Running(), path), ownfiles.ErrHangs)
		}
	}
	return nil
}

// probe makes a request that network file systems do not answer from their cache.
func probe(path string) error {
	return syscall.Statfs(path, new(syscall.Statfs_t))
}

// messageFolder returns the folder for the files through which an agent passes addresses to its workers.
func messageFolder(run string) string {
	boxes := ownfiles.Get(func() string { return runs.BoxesFor(run) })
	return cmp.Or(boxes, os.TempDir())
}

// ledgerOf returns the ledger for a worker. A replacement gets none in a folder that hangs, and learns the entries from
// its peers. The first workers must read it, or a guest whose access was revoked could return.
func ledgerOf(s Start) string {
	find := func() string { return runs.OpenRecords().Ledger(s.Run) }
	if s.Follows {
		return ownfiles.Get(find)
	}
	return find()
}

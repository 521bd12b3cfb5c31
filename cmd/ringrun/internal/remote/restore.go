package remote

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// All runs of a project share its copy on a host, since each may need the results of earlier ones. So a launch replaces
// the files of a run that is still training. That run gets them back once no agent uses another version of the project.

// Restore undoes what other launches have done to the run's files in the copy. It leaves the workers' results alone.
func (p Place) Restore() error {
	c := p.copy
	if p.Copy == "" {
		return nil
	}
	defer c.lock()()

	present := c.readList()
	replaced := contents{}
	for name, e := range c.wanted {
		if e.Link == "" && present[name] != e && entryAt(filepath.Join(c.dir, name)) == present[name] {
			replaced[name] = e
		}
	}
	if len(replaced) == 0 {
		return nil
	}
	if c.hasOtherVersions() {
		return errors.New("another run from the same directory has replaced files in this copy; they are restored when that run has ended")
	}

	err := c.readArchives(func(h *tar.Header, r io.Reader) error {
		name := h.Name
		e, isReplaced := replaced[name]
		if !isReplaced {
			return nil
		}
		if err := c.remove(name, present[name]); err != nil {
			return err
		}
		delete(present, name)
		if err := c.unpack(h, r); err != nil {
			return err
		}
		present[name] = e
		return nil
	})
	return errors.Join(err, writeJSON(c.listFile(), present))
}

// Leave is called when the workers have ended. It removes the launcher's files, unless another run still uses them.
func (p Place) Leave() error {
	c := p.copy
	if c == nil {
		return nil
	}
	defer c.lock()()

	c.held.Close() // harmless if there is none
	if c.pruneVersions() > 0 {
		return nil
	}
	return errors.Join(c.clear(datafiles.ReadWritten()), addFiles(p.ownDir, "", nil))
}

// lock waits for other agents that change the copy. Other hosts may share the folder. Without locks they still write the
// same files.
func (c *folderCopy) lock() (unlock func()) { return lockRecords(filepath.Dir(c.records)) }

// lockRecords is lock for the folder with the records of all projects.
func lockRecords(dir string) (unlock func()) {
	ctx, cancel := context.WithTimeout(context.Background(), lockWait)
	defer cancel()

	unlock, err := lockFolder(ctx, dir)
	if err != nil {
		return func() {}
	}
	return unlock
}

// versionsDir has a subfolder for each version of the project, which the agents that use it hold like an entry of the cache.
func (c *folderCopy) versionsDir() string { return c.records + ".versions" }

// holdVersion marks this agent's version of the project as in use.
func (c *folderCopy) holdVersion() {
	version := sha256.New()
	for _, archive := range c.archives {
		version.Write([]byte(pinned.SumOf(archive)))
	}
	dir := filepath.Join(c.versionsDir(), hex.EncodeToString(version.Sum(nil)))
	if xdg.Make(dir) == nil {
		c.held = pinned.Hold(dir)
	}
	c.pruneVersions()
}

func (c *folderCopy) hasOtherVersions() bool { return c.pruneVersions() > 1 }

// pruneVersions removes the marks that no agent holds, and returns the number of the others.
func (c *folderCopy) pruneVersions() (inUse int) {
	entries, _ := os.ReadDir(c.versionsDir()) // without marks no other run is known
	for _, e := range entries {
		mark := cached{dir: filepath.Join(c.versionsDir(), e.Name())}
		if isGone, _ := mark.remove(); !isGone {
			inUse++
		}
	}
	return inUse
}

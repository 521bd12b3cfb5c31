package runs

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// A PortRecord describes a run that has had a worker at a fixed port of this host, and peers of other
// launchers, which may go on without it. Unlike other records it outlives its launcher and a reboot, so
// that the same command can find that run again.
type PortRecord struct {
	Secret []byte   `json:"secret"`
	Alike  []string `json:"alike,omitempty"` // the options that all peers share, as NAME=VALUE
	Bind   string   `json:"bind,omitempty"`  // the address of this host at which the worker has listened
	Others []string `json:"others"`          // the names of those peers
	Addrs  []string `json:"addrs,omitempty"` // of those that can be dialed

	// View is the number of the last view that the workers of this host have known, and Own their IDs
	// in it. They end with Launcher; with -detach they do not, and these fields are empty.
	View     uint64       `json:"view,omitempty"`
	Own      []string     `json:"own,omitempty"`
	Launcher proc.Process `json:"launcher,omitzero"`
	Boot     string       `json:"boot,omitempty"`
}

// A PortFile is the place of the PortRecord of one command.
type PortFile struct {
	dirs []string
	name string
}

// PortFile returns the place for a command, a program and its arguments, that listens at a port of this host.
func (r Records) PortFile(port int, command []string) PortFile {
	host, _ := os.Hostname() // several hosts may share the folder
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", host, command))
	return PortFile{r.Dirs, fmt.Sprintf("port-%d-%x.run", port, sum[:8])}
}

// Read returns the record, unless there is none or its launcher still runs.
func (f PortFile) Read() (rec PortRecord, ok bool) {
	for _, dir := range f.dirs {
		text, err := os.ReadFile(filepath.Join(dir, f.name))
		if err == nil && json.Unmarshal(text, &rec) == nil && len(rec.Secret) >= minSecret {
			return rec, rec.Launcher.PID == 0 || rec.Boot != blackbox.Boot() || !rec.Launcher.Lives()
		}
	}
	return PortRecord{}, false
}

// Write replaces the record, in the first folder that works, and returns when it is on the disk. If the folder hangs,
// the record is written later.
func (f PortFile) Write(rec PortRecord) error {
	rec.Boot = blackbox.Boot()
	text, err := json.Marshal(rec)
	if err != nil {
		return err
	}

	err = ownfiles.Do(func() error { return f.write(text) })
	if errors.Is(err, ownfiles.ErrHangs) {
		return nil
	}
	return err
}

func (f PortFile) write(text []byte) error {
	err := errNoFolder
	for _, dir := range f.dirs {
		if err = privateFolder(dir); err == nil {
			err = writeFile(filepath.Join(dir, f.name), text, (*os.File).Sync)
		}
		if err == nil {
			return syncFolder(dir)
		}
	}
	return err
}

// Remove removes the record, if there is one.
func (f PortFile) Remove() {
	for _, dir := range f.dirs {
		_ = ownfiles.Do(func() error { // at worst the record stays, or is back after a power cut
			if err := os.Remove(filepath.Join(dir, f.name)); err != nil {
				return err
			}
			return syncFolder(dir)
		})
	}
}

// ForgetRun removes the PortRecords of the client's run, which has been ended.
func (a *Client) ForgetRun() {
	for _, dir := range a.recs.Dirs {
		names, _ := filepath.Glob(filepath.Join(dir, "port-*.run"))
		for _, name := range names {
			f := PortFile{[]string{dir}, filepath.Base(name)}
			if rec, _ := f.Read(); a.isOf(rec.Secret) {
				f.Remove()
			}
		}
	}
}

func syncFolder(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

package checkpoint

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// This file is for checkpoints that another kind of program has written; see elastic.Heir.

// inherits reports whether the program compares the samples of a file itself.
func (p Program) inherits(path string) bool {
	if p.Inherits == nil {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()

	r := bufio.NewReader(f)
	_, err = readHeader(r)
	return err == nil && p.Inherits(r)
}

// InheritedFolder is the subfolder for Preserve.
const InheritedFolder = "inherited"

// Preserve links a checkpoint into that subfolder, where the run does not remove it. The peers of a host may call it at the
// same time.
func Preserve(path string) error {
	kept := filepath.Join(filepath.Dir(path), InheritedFolder, filepath.Base(path))
	if err := os.MkdirAll(filepath.Dir(kept), 0o700); err != nil {
		return fmt.Errorf("elastic: cannot keep a copy of the checkpoint %s: %w", path, err)
	}
	if err := os.Link(path, kept); err == nil || errors.Is(err, os.ErrExist) {
		return nil
	}
	if err := copyFile(path, kept); err != nil { // some file systems have no links
		return fmt.Errorf("elastic: cannot keep a copy of the checkpoint %s: %w", path, err)
	}
	return nil
}

func copyFile(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()

	draft, err := os.CreateTemp(filepath.Dir(to), "."+filepath.Base(to)+".*")
	if err != nil {
		return err
	}
	defer os.Remove(draft.Name())

	_, err = io.Copy(draft, source)
	if err := cmp.Or(err, draft.Sync(), draft.Close()); err != nil {
		return err
	}
	return os.Rename(draft.Name(), to)
}

package checkpoint

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
)

// A File is an open checkpoint whose SHA-256 is right.
type File struct {
	Header
	io.Closer
	Path  string
	Size  int64
	Saved *io.SectionReader // the saved state
}

// IsAt reports whether path is a file that begins like a checkpoint, or a folder with checkpoints.
func IsAt(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return false
	}
	if info.IsDir() {
		all, _ := list(path) // a folder that cannot be read has none
		return len(all) > 0
	}
	if !info.Mode().IsRegular() { // opening a pipe would block
		return false
	}

	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	magic := make([]byte, len(fileMagic))
	_, err = io.ReadFull(f, magic)
	return err == nil && string(magic) == fileMagic
}

// OpenNewest opens a file or, for a folder, the checkpoint from which its training would resume. skipped has the errors
// of the more advanced files.
func OpenNewest(path string) (f *File, skipped []error, err error) {
	candidates := []string{path}
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		if candidates, err = ofOnlyTraining(path); err != nil {
			return nil, nil, err
		}
	}

	for _, candidate := range candidates {
		f, err := open(candidate)
		if err == nil {
			return f, skipped, nil
		}
		skipped = append(skipped, fmt.Errorf("%s: %w", candidate, err))
	}
	return nil, nil, errors.Join(skipped...)
}

// ofOnlyTraining returns the checkpoints in a folder, the most advanced first. It fails if they are of several
// trainings, since only a program could tell which one is meant.
func ofOnlyTraining(dir string) (paths []string, err error) {
	all, err := list(dir)
	if err != nil {
		return nil, err
	}

	var newest []string
	seen := map[string]bool{}
	for _, s := range all {
		paths = append(paths, s.path)
		if !seen[s.lineage] {
			seen[s.lineage] = true
			newest = append(newest, s.path)
		}
	}

	switch len(newest) {
	case 0:
		return nil, fmt.Errorf("%s has no checkpoints", dir)
	case 1:
		return paths, nil
	}
	return nil, fmt.Errorf("%s has checkpoints of %d trainings: name one of %s", dir, len(newest), strings.Join(newest, ", "))
}

// open opens a file, and reads all of it to verify it.
func open(path string) (_ *File, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			f.Close()
		}
	}()

	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	h, err := verify(bufio.NewReaderSize(f, pieceBytes), info.Size())
	if err != nil {
		return nil, err
	}
	return &File{Header: h, Closer: f, Path: path, Size: info.Size(), Saved: io.NewSectionReader(f, h.head, h.Bytes)}, nil
}

// Package atomicfile replaces files so that a reader sees either the old or the new content, never a part. It writes
// a temporary file in the same directory, and renames it.
package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
)

// Replace creates or replaces the file name with what write writes. The new file has mode 0600 unless write changes
// it. After an error, the old file is unchanged and the temporary file is removed.
func Replace(name string, write func(*os.File) error) error {
	// Close comes before the rename, because some file systems report a failed write only then.
	_, err := ReplaceOpen(name, func(f *os.File) error { return errors.Join(write(f), f.Close()) })
	return err
}

// ReplaceOpen is like Replace, but returns the new file still open, so that a lock taken by write stays held.
// The caller must close the file.
func ReplaceOpen(name string, write func(*os.File) error) (*os.File, error) {
	f, err := os.CreateTemp(filepath.Dir(name), ".new")
	if err != nil {
		return nil, err
	}

	err = write(f)
	if err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		os.Remove(f.Name())
		f.Close()
		return nil, err
	}
	return f, nil
}

package report

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A Backup holds the contents that files had before a study, since the program may overwrite a trained model. It
// never restores a file: the change may as well be the user's, or that of another program.
type Backup struct {
	files []original
}

type original struct {
	path string
	info fs.FileInfo
	// contents is nil if the file was not read.
	contents []byte
}

// These limits keep a backup cheap in a directory with a large data set.
const (
	backupBytes = 256 << 20
	backupFiles = 5000
)

// NewBackup reads the files at and below the given paths, the newest first. It omits hidden files and those in except.
func NewBackup(paths, except []string) *Backup {
	files := listFiles(paths)
	for _, path := range except {
		if info, err := os.Stat(path); err == nil {
			files = slices.DeleteFunc(files, func(f original) bool { return os.SameFile(f.info, info) })
		}
	}
	slices.SortStableFunc(files, func(a, b original) int { return b.info.ModTime().Compare(a.info.ModTime()) })

	room := int64(backupBytes)
	for i, f := range files {
		if f.info.Size() > room {
			continue
		}
		if contents, err := os.ReadFile(f.path); err == nil {
			files[i].contents = contents
			room -= f.info.Size()
		}
	}
	return &Backup{files}
}

// KeepChanged writes the earlier contents of each file that was overwritten or removed into a new file beside it. It
// returns a message for each such file, once.
func (b *Backup) KeepChanged() (messages []string) {
	var intact []original
	for _, f := range b.files {
		if f.isIntact() {
			intact = append(intact, f)
			continue
		}

		name, err := f.keep()
		if err != nil {
			messages = append(messages, fmt.Sprintf("%s has changed during the study, and its earlier contents are lost: %v", f.path, err))
		} else {
			messages = append(messages, fmt.Sprintf("%s has changed during the study; its earlier contents are in %s", f.path, name))
		}
	}

	b.files = intact
	return messages
}

// listFiles returns the regular files that are not empty, breadth first.
func listFiles(paths []string) (files []original) {
	queue := slices.Clone(paths)
	seen := map[string]bool{}

	for i := 0; i < min(len(queue), backupFiles); i++ {
		path := queue[i]
		absolute, _ := filepath.Abs(path) // it fails only where Stat does
		info, err := os.Stat(path)
		if err != nil || seen[absolute] {
			continue
		}
		seen[absolute] = true

		if info.Mode().IsRegular() && info.Size() > 0 {
			files = append(files, original{path: path, info: info})
		}
		if !info.IsDir() {
			continue
		}

		// A directory with very many entries is a data set, which would crowd out all other files.
		entries, err := os.ReadDir(path)
		if err != nil || (path != "." && len(entries) > backupFiles/10) {
			continue
		}
		for _, entry := range entries {
			if !strings.HasPrefix(entry.Name(), ".") {
				queue = append(queue, filepath.Join(path, entry.Name()))
			}
		}
	}
	return files
}

// isIntact reports whether the file still has its contents. It may have grown, as a log does.
func (f original) isIntact() bool {
	now, err := os.Stat(f.path)
	if err == nil && now.Size() == f.info.Size() && now.ModTime().Equal(f.info.ModTime()) {
		return true
	}
	if f.contents == nil {
		return false
	}

	contents, err := os.ReadFile(f.path)
	return err == nil && bytes.HasPrefix(contents, f.contents)
}

// keep writes the contents into a file that does not exist yet, and returns its name.
func (f original) keep() (string, error) {
	if f.contents == nil {
		return "", fmt.Errorf("it was unreadable, or beyond the %d MB that ringbench keeps", backupBytes>>20)
	}
	if err := os.MkdirAll(filepath.Dir(f.path), 0o777); err != nil {
		return "", err
	}

	for number := 1; ; number++ {
		name := fmt.Sprintf("%s.before-study-%d", f.path, number)
		file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, f.info.Mode().Perm())
		if errors.Is(err, fs.ErrExist) {
			continue
		}
		if err != nil {
			return "", err
		}

		_, err = file.Write(f.contents)
		return name, errors.Join(err, file.Close())
	}
}

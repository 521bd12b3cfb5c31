// Package kept keeps the earlier version of a result beside the new one. It gets a number, as with cp --backup=numbered:
// model.pt.~1~, model.pt.~2~ and so on. No pattern such as *.pt matches these names.
package kept

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// Replace creates or replaces a file with what write writes. If another version was there, it returns the name under which
// that is kept. After an error nothing has changed.
func Replace(path string, write func(*os.File) error) (earlier string, err error) {
	file, err := os.CreateTemp(filepath.Dir(path), ".new")
	if err != nil {
		return "", err
	}
	defer os.Remove(file.Name())

	if err := errors.Join(write(file), file.Close()); err != nil {
		return "", err
	}
	return rename(file.Name(), path)
}

func rename(from, path string) (earlier string, err error) {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return "", err
	case !info.Mode().IsRegular():
		return "", fmt.Errorf("%s is not a file", path)
	case !areEqual(from, path):
		// With a hard link, path has a whole file at every moment.
		earlier = freeName(path)
		if os.Link(path, earlier) != nil {
			if err := os.Rename(path, earlier); err != nil {
				return "", err
			}
		}
	}
	return earlier, os.Rename(from, path)
}

func freeName(path string) string {
	for number := 1; ; number++ {
		name := fmt.Sprintf("%s.~%d~", path, number)
		if _, err := os.Lstat(name); err != nil {
			return name
		}
	}
}

// areEqual is false if one of the files cannot be read.
func areEqual(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	if errA != nil || errB != nil || infoA.Size() != infoB.Size() {
		return false
	}

	sumA, errA := sumOf(a)
	sumB, errB := sumOf(b)
	return errA == nil && errB == nil && sumA == sumB
}

func sumOf(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	return datafiles.SumOf(file)
}

package blackbox

import (
	"io/fs"
	"path/filepath"
	"syscall"
	"testing"
)

// A box holds what the program has logged, and an End its last output.
func TestBoxesArePrivate(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	root := t.TempDir()

	box, err := Create(filepath.Join(root, "boxes"), header("p0"))
	if err != nil {
		t.Fatal(err)
	}
	defer box.Close()
	if err := (End{ID: "p0"}).Write(filepath.Join(root, "ends")); err != nil {
		t.Fatal(err)
	}

	err = filepath.Walk(root, func(name string, info fs.FileInfo, err error) error {
		if err == nil && name != root && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", name, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

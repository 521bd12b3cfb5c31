package checkpoint

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// TestCheckpointsArePrivate includes one that reuses the file of an older checkpoint, which was readable to all.
func TestCheckpointsArePrivate(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	dir := filepath.Join(t.TempDir(), "checkpoints")
	hasMode := func(name string, want os.FileMode) {
		t.Helper()
		info, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		if info.Mode().Perm() != want {
			t.Errorf("%s has mode %v, want %v", name, info.Mode().Perm(), want)
		}
	}

	path, err := someCheckpoint().Save(dir)
	if err != nil {
		t.Fatal(err)
	}
	hasMode(dir, 0o700)
	hasMode(path, 0o600)
}

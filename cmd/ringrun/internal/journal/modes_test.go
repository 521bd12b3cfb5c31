package journal

import (
	"os"
	"syscall"
	"testing"
)

// A journal holds the output of the workers.
func TestJournalIsPrivate(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	dir := t.TempDir()
	j := Open(dir, smallBounds, 1, 0)
	j.Append(Output, []byte("line"))
	j.Close()

	files, err := os.ReadDir(dir)
	if err != nil || len(files) == 0 {
		t.Fatalf("%d files, %v", len(files), err)
	}
	for _, file := range files {
		if info, err := file.Info(); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%v, %v; want mode 0600", info, err)
		}
	}
}

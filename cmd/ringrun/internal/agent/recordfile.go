package agent

import (
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// The file in which workers record what they write is among the temporary files, since a step must not wait for a home
// folder on the network. Its agent holds a lock on it, which tells it from the file of an agent that was killed.

const recordPattern = ".ringrun-written-*"

// createRecord also removes the records that killed agents have left.
func createRecord() (*os.File, error) {
	dir, err := filepath.Abs(os.TempDir())
	if err != nil {
		return nil, err
	}
	others, _ := filepath.Glob(filepath.Join(quoteGlob(dir), recordPattern)) // the pattern is valid
	for _, path := range others {
		removeIfAbandoned(path)
	}

	file, err := os.CreateTemp(dir, recordPattern)
	if err == nil {
		tryLock(file) // on a disk without locks no agent removes it either
	}
	return file, err
}

func removeIfAbandoned(path string) {
	file, err := os.OpenFile(path, os.O_RDWR|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return
	}
	defer file.Close()

	// The agent of a new file may be about to lock it.
	if info, err := file.Stat(); err == nil && time.Since(info.ModTime()) > time.Minute && tryLock(file) {
		_ = os.Remove(path)
	}
}

func tryLock(file *os.File) bool {
	return syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
}

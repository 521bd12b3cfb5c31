package adapter

import (
	"os"
	"syscall"
)

// unnamedFile returns a temporary file that disappears with this process, or nil if there can be none.
func unnamedFile() *os.File {
	const tmpfile = 0x400000 | syscall.O_DIRECTORY // O_TMPFILE; network file systems refuse it
	file, _ := os.OpenFile(os.TempDir(), os.O_RDWR|tmpfile, 0o600)
	return file
}

// freeBytes returns the room on the disk of a file, or 0 if that is not known.
func freeBytes(file *os.File) int64 {
	var disk syscall.Statfs_t
	if syscall.Fstatfs(int(file.Fd()), &disk) != nil {
		return 0
	}
	return int64(disk.Bavail) * int64(disk.Bsize)
}

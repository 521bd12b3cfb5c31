//go:build !linux

package agent

import "golang.org/x/sys/unix"

// isOnOwnDisk reports whether dir is on a kind of file system that only one host can have mounted.
func isOnOwnDisk(dir string) bool {
	var disk unix.Statfs_t
	return unix.Statfs(dir, &disk) == nil && disk.Flags&unix.MNT_LOCAL != 0
}

//go:build darwin || linux

package backup

import (
	"math"
	"syscall"
)

// freeBytes returns the room for this user on the disk of a folder, or the largest number if that is unknown.
func freeBytes(dir string) uint64 {
	var disk syscall.Statfs_t
	if syscall.Statfs(dir, &disk) != nil || disk.Blocks == 0 {
		return math.MaxUint64
	}
	return disk.Bavail * uint64(disk.Bsize)
}

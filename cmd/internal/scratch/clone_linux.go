package scratch

import (
	"os"

	"golang.org/x/sys/unix"
)

// cloneFile makes a copy that shares its blocks with the original until either is written, as on XFS and Btrfs.
func cloneFile(from, to string) error {
	return transfer(from, to, func(source, target *os.File) error {
		return unix.IoctlFileClone(int(target.Fd()), int(source.Fd()))
	})
}

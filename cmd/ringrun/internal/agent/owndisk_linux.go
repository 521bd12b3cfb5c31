package agent

import "golang.org/x/sys/unix"

// isOnOwnDisk reports whether dir is on a kind of file system that only one host can have mounted.
func isOnOwnDisk(dir string) bool {
	const zfsMagic = 0x2fc12fc1

	var disk unix.Statfs_t
	if unix.Statfs(dir, &disk) != nil {
		return false
	}

	switch uint32(disk.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC, zfsMagic,
		unix.OVERLAYFS_SUPER_MAGIC, unix.TMPFS_MAGIC:
		return true
	}
	return false
}

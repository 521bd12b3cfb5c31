package blackbox

import (
	"os"
	"syscall"
)

// The types of the usual file systems that need no server; see statfs(2).
const (
	typeBtrfs   = 0x9123683e
	typeExt     = 0xef53
	typeF2FS    = 0xf2f52010
	typeOverlay = 0x794c7630
	typeTmpfs   = 0x01021994
	typeXFS     = 0x58465342
	typeZFS     = 0x2fc12fc1
)

// isLocal reports whether a file is known to be on this host.
func isLocal(f *os.File) bool {
	var info syscall.Statfs_t
	if syscall.Fstatfs(int(f.Fd()), &info) != nil {
		return false
	}

	switch uint32(info.Type) {
	case typeBtrfs, typeExt, typeF2FS, typeOverlay, typeTmpfs, typeXFS, typeZFS:
		return true
	}
	return false
}

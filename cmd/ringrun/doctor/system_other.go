//go:build !linux

package doctor

import (
	"net"
	"runtime"

	"golang.org/x/sys/unix"
)

// system fills in the little that systems other than Linux tell.
func (f *Facts) system() {
	var u unix.Utsname
	if unix.Uname(&u) == nil {
		f.Kernel = unix.ByteSliceToString(u.Release[:])
	}
}

// fileSystem tells how much may be written to a folder.
func fileSystem(dir string) (free int64, noExec, noInodes, ok bool) {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return 0, false, false, false
	}
	return int64(st.Bavail) * int64(st.Bsize), false, st.Files > 0 && st.Ffree == 0, true
}

// Measure reads what this system tells.
func Measure() Capacity { return Capacity{Processors: runtime.GOMAXPROCS(0), Files: FileLimit()} }

// neverFragment is not possible here, so the MTU is not looked at.
func neverFragment(*net.UDPConn, bool) bool { return false }

func pathMTU(*net.UDPConn, bool) int { return 0 }

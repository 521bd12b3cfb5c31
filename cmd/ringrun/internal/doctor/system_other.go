//go:build !linux

package doctor

import (
	"net"
	"runtime"

	"golang.org/x/sys/unix"
)

// What ringrun doctor can find out about a host that does not run Linux: less than system_linux.go does.

func (f *Facts) system() {
	var u unix.Utsname
	if unix.Uname(&u) == nil {
		f.Kernel = unix.ByteSliceToString(u.Release[:])
	}
}

// fileSystem returns the free bytes of dir's file system. It does not detect noexec.
func fileSystem(dir string) (free int64, noExec, noInodes, ok bool) {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return 0, false, false, false
	}
	return int64(st.Bavail) * int64(st.Bsize), false, st.Files > 0 && st.Ffree == 0, true
}

// Measure returns the processor count and the open-file limit.
func Measure() Capacity { return Capacity{Processors: runtime.GOMAXPROCS(0), Files: FileLimit()} }

// neverFragment returns false: only on Linux is fragmentation forbidden, so here the MTU check is skipped.
func neverFragment(*net.UDPConn, bool) bool { return false }

func pathMTU(*net.UDPConn, bool) int { return 0 }

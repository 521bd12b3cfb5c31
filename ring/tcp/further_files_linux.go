package tcp

import (
	"errors"
	"math"
	"os"
	"syscall"
)

// countFiles returns how many descriptors this process has open, and how many it may have.
func countFiles() (open, limit int, isKnown bool) {
	var rlimit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &rlimit) != nil {
		return 0, 0, false
	}
	limit = int(min(rlimit.Cur, math.MaxInt32))

	entries, err := os.ReadDir("/proc/self/fd")
	if errors.Is(err, syscall.EMFILE) {
		return limit, limit, true
	}
	return len(entries), limit, err == nil
}

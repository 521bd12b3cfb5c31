package ring

import (
	"bytes"
	"fmt"
	"math/bits"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// The load and the processor count of this host, from /proc and /sys. The failure detector extends
// its timeout under load; shared memory stops spinning when processors are scarce.

// Load returns the number of runnable tasks per processor on this host at this moment, or 0 if
// the system does not report it.
func Load() float64 {
	fd, err := syscall.Open("/proc/loadavg", syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return 0
	}
	defer syscall.Close(fd)
	var b [128]byte
	n, _ := syscall.Read(fd, b[:])
	return float64(runnableTasks(b[:max(n, 0)])) / float64(processors())
}

// runnableTasks parses the fourth number of /proc/loadavg: 1 in "0.20 0.18 0.12 1/80 11206".
func runnableTasks(b []byte) int {
	fields := bytes.Fields(b)
	if len(fields) < 4 {
		return 0
	}
	first, _, _ := bytes.Cut(fields[3], []byte("/"))
	n, _ := strconv.Atoi(string(first))
	return n
}

// processors returns the number of online processors; this process may be allowed fewer.
var processors = sync.OnceValue(func() int {
	b, _ := os.ReadFile("/sys/devices/system/cpu/online")
	return max(countRanges(strings.TrimSpace(string(b))), runtime.NumCPU())
})

// countRanges returns how many numbers a list like "0-3,8" has, and 0 for any other text.
func countRanges(list string) (n int) {
	for part := range strings.SplitSeq(list, ",") {
		lo, hi, ok := strings.Cut(part, "-")
		if !ok {
			hi = lo
		}
		first, err := strconv.Atoi(lo)
		last, err2 := strconv.Atoi(hi)
		if err != nil || err2 != nil || last < first {
			return 0
		}
		n += last - first + 1
	}
	return n
}

// Processors returns the number of processors that the peers on this host share. It also counts
// those of the parent process, because a launcher may have pinned each peer to a subset.
func Processors() int { return forPeers() }

var forPeers = sync.OnceValue(func() int {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", os.Getppid())) // on error, runtime.NumCPU counts
	return max(runtime.NumCPU(), allowedIn(b))
})

// allowedIn counts the bits of Cpus_allowed in /proc/PID/status.
func allowedIn(status []byte) (n int) {
	_, mask, _ := bytes.Cut(status, []byte("\nCpus_allowed:"))
	mask, _, _ = bytes.Cut(mask, []byte("\n"))
	for _, c := range bytes.TrimSpace(mask) {
		digit, err := strconv.ParseUint(string(c), 16, 4)
		if err == nil { // else it is a comma
			n += bits.OnesCount64(digit)
		}
	}
	return n
}

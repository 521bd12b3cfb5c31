package interrupt

import (
	"os"
	"strconv"
	"strings"
	"syscall"
)

const canProbe = true

// isCaught reports whether the kernel has a handler for SIGINT in this process. It is false without /proc.
func isCaught() bool {
	status, _ := os.ReadFile("/proc/self/status")
	_, rest, _ := strings.Cut(string(status), "\nSigCgt:\t")
	digits, _, _ := strings.Cut(rest, "\n")
	caught, _ := strconv.ParseUint(digits, 16, 64)
	return caught&(1<<(syscall.SIGINT-1)) != 0
}

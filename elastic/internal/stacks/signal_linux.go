package stacks

import (
	"fmt"
	"os"
	"strings"
	"syscall"
)

// signalThread sends a signal to one thread, unless the process has removed its handler, and would die.
func signalThread(pid, thread, signal int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, mask, _ := strings.Cut(string(status), "SigCgt:")

	var caught uint64
	if _, err := fmt.Sscanf(mask, "%x", &caught); err == nil && caught&(1<<uint(signal-1)) != 0 {
		_ = syscall.Tgkill(pid, thread, syscall.Signal(signal)) // a thread that has ended sends no answer
	}
}

package proc

import (
	"syscall"

	"github.com/prometheus/procfs"
)

// IsInGroup reports whether a process belongs to a process group.
func IsInGroup(pid, group int) bool {
	actual, err := syscall.Getpgid(pid)
	return err == nil && actual == group
}

// TerminateOthers sends SIGTERM to all processes of a group but one. It does nothing without /proc.
func TerminateOthers(group, spared int) {
	all, _ := procfs.AllProcs()
	for _, p := range all {
		if p.PID != spared && IsInGroup(p.PID, group) {
			_ = syscall.Kill(p.PID, syscall.SIGTERM) // an error means that the process has ended
		}
	}
}

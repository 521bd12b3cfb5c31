//go:build !linux

package proc

import (
	"os/exec"
	"syscall"
)

// The counterparts of process_linux.go for other systems, without a parent-death signal or CPU pinning.

// WorkerAttr puts a worker into a process group of its own, out of reach of the
// terminal's Ctrl-C. The guard kills it when the agent ends.
func WorkerAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// Reap waits for the child and calls ended, with the signal that killed it or 0. Unlike on Linux, the child's
// ID is already free for reuse then; the window is short.
func Reap(cmd *exec.Cmd, ended func(by syscall.Signal)) error {
	err := cmd.Wait()
	by := syscall.Signal(0)
	if ws, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		by = ws.Signal()
	}
	ended(by)
	return err
}

// Peak returns the peak resident memory of a process, in bytes.
func Peak(ru *syscall.Rusage) uint64 { return uint64(ru.Maxrss) }

// processors returns nil: workers are not pinned.
func processors() []int { return nil }

//go:build !linux

package proc

import (
	"os/exec"
	"syscall"
)

// WorkerAttr puts a worker into a process group of its own, out of reach of the
// terminal's Ctrl-C. The guard kills it when the agent ends.
func WorkerAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// Reap waits for the child and calls ended, with the signal that has killed it or 0. Here
// a child cannot be awaited without giving up its number; the moment between is short.
func Reap(cmd *exec.Cmd, ended func(by syscall.Signal)) error {
	err := cmd.Wait()
	by := syscall.Signal(0)
	if ws, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		by = ws.Signal()
	}
	ended(by)
	return err
}

// Peak is the most memory that a process had, in bytes.
func Peak(ru *syscall.Rusage) uint64 { return uint64(ru.Maxrss) }

// processors returns nil: here no worker is bound to any.
func processors() []int { return nil }

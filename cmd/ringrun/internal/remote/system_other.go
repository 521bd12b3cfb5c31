//go:build !linux

package remote

import (
	"errors"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The counterparts of system_linux.go for macOS and the BSDs.

const (
	getTermios = unix.TIOCGETA
	setTermios = unix.TIOCSETAF

	canBlockSignals = false
)

// pollInput returns 1 if a descriptor can be read within a time. On macOS, poll does not work for terminals.
func pollInput(fd int, wait time.Duration) (int, error) {
	if fd >= unix.FD_SETSIZE {
		return 0, unix.EMFILE
	}
	var set unix.FdSet
	set.Set(fd)
	timeout := unix.NsecToTimeval(wait.Nanoseconds())
	return unix.Select(fd+1, &set, nil, nil, &timeout)
}

func startBlocking(*exec.Cmd, ...syscall.Signal) error { return errors.ErrUnsupported }

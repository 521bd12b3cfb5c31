package remote

import (
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The Linux parts of logins.

const (
	getTermios = unix.TCGETS
	setTermios = unix.TCSETSF

	canBlockSignals = true
)

// pollInput returns 1 if a descriptor can be read within a time.
func pollInput(fd int, wait time.Duration) (int, error) {
	return unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, int(wait.Milliseconds()))
}

// startBlocking starts cmd with some of the signals below 32 blocked. A child has the mask of the thread that starts it.
func startBlocking(cmd *exec.Cmd, signals ...syscall.Signal) error {
	var blocked, before unix.Sigset_t
	for _, s := range signals {
		blocked.Val[0] |= 1 << (s - 1)
	}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.PthreadSigmask(unix.SIG_BLOCK, &blocked, &before); err != nil {
		return err
	}
	defer unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil)
	return cmd.Start()
}

package remote

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Reading a password. Unlike term.ReadPassword this can be cancelled, as when another host has failed meanwhile.

// isInForeground reports whether this process has a terminal, and may read from it.
func isInForeground() bool {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}
	defer tty.Close()

	group, err := unix.IoctlGetInt(int(tty.Fd()), unix.TIOCGPGRP)
	return err == nil && group == unix.Getpgrp()
}

// readSecret prints a prompt, and reads a line without showing it.
func readSecret(ctx context.Context, prompt string) (string, error) {
	tty, err := os.OpenFile("/dev/tty", os.O_RDWR, 0)
	if err != nil {
		return "", err
	}
	defer tty.Close()
	fd := int(tty.Fd())

	// Both changes of the mode discard unread input, so that the user's shell gets no part of a password.
	before, err := unix.IoctlGetTermios(fd, getTermios)
	if err != nil {
		return "", err
	}
	silent := *before
	silent.Lflag &^= unix.ECHO
	silent.Lflag |= unix.ICANON | unix.ISIG
	if err := unix.IoctlSetTermios(fd, setTermios, &silent); err != nil {
		return "", err
	}
	defer unix.IoctlSetTermios(fd, setTermios, before)

	if _, err := tty.WriteString("\r" + prompt); err != nil {
		return "", err
	}
	defer tty.WriteString("\n")
	if err := awaitInput(ctx, fd); err != nil {
		return "", err
	}

	line := make([]byte, 4096) // a terminal delivers one line at a time, and none that is longer
	n, err := tty.Read(line)
	if errors.Is(err, io.EOF) {
		return "", errors.New("the terminal's input has ended")
	}
	return string(bytes.TrimRight(line[:n], "\r\n")), err
}

// awaitInput waits until a terminal has a line, or ctx ends.
func awaitInput(ctx context.Context, fd int) error {
	for ctx.Err() == nil {
		n, err := pollInput(fd, 100*time.Millisecond)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
		if n > 0 {
			return nil
		}
	}
	return context.Cause(ctx)
}

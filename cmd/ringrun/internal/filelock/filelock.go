// Package filelock locks files, also where flock fails, as on some mounts of NFS and Lustre.
//
// There a lock has one of two substitutes. The processes of one host exclude each other by the name of a socket, which ends
// with its process; see [Try]. Processes on any host renew the time of a file, which then counts as a lease; see [Wait] and [Share].
package filelock

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"runtime"
	"syscall"
	"time"
)

const (
	leaseTime  = 30 * time.Second
	renewPause = 3 * time.Second
	retryPause = 50 * time.Millisecond
)

// ErrHeld reports that another holder has the lock.
var ErrHeld = errors.New("the file is locked")

// Flock is flock without waiting. Any error but ErrHeld means that the file system cannot tell.
func Flock(f *os.File, how int) error {
	err := syscall.Flock(int(f.Fd()), how|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return ErrHeld
	}
	return err
}

func isUnsupported(err error) bool { return err != nil && !errors.Is(err, ErrHeld) }

// Try locks a file against at least the other processes of this host, or returns ErrHeld. It creates the file if
// necessary. Outside of Linux it needs flock, and otherwise excludes nobody.
func Try(path string) (unlock func(), err error) {
	f, err := open(path)
	if err != nil {
		return nil, err
	}

	switch err := Flock(f, syscall.LOCK_EX); {
	case errors.Is(err, ErrHeld):
		f.Close()
		return nil, err
	case err == nil, runtime.GOOS != "linux":
		return func() { f.Close() }, nil
	}

	defer f.Close()
	return claimName(path)
}

// claimName binds an abstract socket that is named after a path.
func claimName(path string) (release func(), err error) {
	name := fmt.Sprintf("@ringrun-lock-%x", sha256.Sum256([]byte(path)))
	socket, err := net.ListenPacket("unixgram", name)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, ErrHeld
	case err != nil:
		return func() {}, nil // a sandbox forbids both kinds of lock, which must not prevent a run
	}
	return func() { socket.Close() }, nil
}

// Wait locks a file against all other processes, as soon as it is free. It creates the file if necessary.
func Wait(ctx context.Context, path string) (unlock func(), err error) {
	f, err := open(path)
	if err != nil {
		return nil, err
	}

	for {
		err := Flock(f, syscall.LOCK_EX)
		if err == nil {
			return func() { f.Close() }, nil
		}
		if isUnsupported(err) {
			unlock, err = takeLease(path + ".lease")
		}
		if !errors.Is(err, ErrHeld) {
			f.Close()
			return unlock, err
		}

		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			f.Close()
			return nil, context.Cause(ctx)
		}
	}
}

// takeLease creates a file that must not exist. If the lease of an existing one has expired, it removes that for the next try.
func takeLease(path string) (release func(), err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if errors.Is(err, fs.ErrExist) {
		if isExpired(path) {
			if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
		}
		return nil, ErrHeld
	}
	if err != nil {
		return nil, err
	}

	touch(f)
	go renew(f)
	return func() {
		f.Close()
		os.Remove(path)
	}, nil
}

// Share marks a file as in use until it is closed, and sets its time. Any number of processes may do that.
func Share(f *os.File) {
	touch(f)
	if isUnsupported(Flock(f, syscall.LOCK_SH)) {
		go renew(f)
	}
}

// IsUnused reports whether no process has called Share for a file. If it can, it locks the file until that is closed.
func IsUnused(f *os.File) bool {
	err := Flock(f, syscall.LOCK_EX)
	if isUnsupported(err) {
		return isExpired(f.Name())
	}
	return err == nil
}

// renew keeps the time of a file fresh. It returns soon after the file is closed.
func renew(f *os.File) {
	for {
		time.Sleep(renewPause)
		if _, err := f.Stat(); errors.Is(err, os.ErrClosed) {
			return
		}
		touch(f)
	}
}

func touch(f *os.File) {
	now := time.Now()
	_ = os.Chtimes(f.Name(), now, now) // the next call may succeed
}

// isExpired reports whether a file has not been renewed for leaseTime. It opens the file, so that NFS asks its server.
func isExpired(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()

	info, err := f.Stat()
	return err == nil && time.Since(info.ModTime()) > leaseTime
}

func open(path string) (*os.File, error) { return os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600) }

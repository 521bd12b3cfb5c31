//go:build !386

package tcp

import (
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A pollGate is where one goroutine at a time sleeps until a descriptor is ready for
// one direction. It is an epoll instance of its own, which Go's netpoller knows
// instead of the descriptor, and it is armed only while somebody sleeps.
type pollGate struct {
	mu        sync.Mutex // held while somebody sleeps
	fd        int
	ready     uint32 // the events that it waits for
	file      *os.File
	raw       syscall.RawConn
	armed     bool
	stale     bool // it is armed from before, and may have fired since
	woken     [2]syscall.EpollEvent
	checkFunc func(ep uintptr) bool
	err       error // of the system call that arms
	shut      bool  // only the caller of takeOver may wait; guarded by mu

	ahead      *atomic.Bool // there is something to read without the descriptor; nil: never
	waits      atomic.Bool  // somebody sleeps, or is about to
	wakeCalled atomic.Bool  // see wake
}

func newPollGate(fd int, ready uint32) (*pollGate, error) {
	ep, err := syscall.EpollCreate1(syscall.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	if err := syscall.SetNonblock(ep, true); err != nil {
		syscall.Close(ep)
		return nil, err
	}
	g := &pollGate{fd: fd, ready: ready, file: os.NewFile(uintptr(ep), "epoll"), stale: true} // errors fire always
	g.checkFunc = g.check
	err = syscall.EpollCtl(ep, syscall.EPOLL_CTL_ADD, fd, &syscall.EpollEvent{Events: oneShot, Fd: int32(fd)})
	if err == nil {
		err = g.file.SetDeadline(time.Time{}) // fails where the netpoller does not know it
	}
	if err == nil {
		g.raw, err = g.file.SyscallConn()
	}
	if err != nil {
		g.file.Close()
		return nil, err
	}
	return g, nil
}

const oneShot = 1 << 30 // syscall.EPOLLONESHOT

// alwaysReady returns a descriptor that can be read at any time.
var alwaysReady = sync.OnceValues(func() (int, error) { return unix.Eventfd(1, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK) })

// enableWake lets wake work, for a descriptor from which somebody may read ahead.
func (g *pollGate) enableWake(ahead *atomic.Bool) error {
	g.ahead = ahead
	fd, err := alwaysReady()
	if err != nil {
		return err
	}
	return g.call(syscall.EPOLL_CTL_ADD, fd, 0)
}

// wake ends a wait: another has read ahead, and the descriptor may have nothing more.
func (g *pollGate) wake() {
	if g.waits.Load() {
		g.wakeCalled.Store(true)
		fd, _ := alwaysReady()
		_ = g.call(syscall.EPOLL_CTL_MOD, fd, syscall.EPOLLIN) // the same call has worked in heed
	}
}

func (g *pollGate) call(how, fd int, events uint32) (err error) {
	refused := g.raw.Control(func(ep uintptr) {
		err = syscall.EpollCtl(int(ep), how, fd, &syscall.EpollEvent{Events: events | oneShot, Fd: int32(fd)})
	})
	if refused != nil {
		return refused
	}
	return err
}

// wait sleeps until the descriptor is ready, or in error. It may return too
// early, and fails after interrupt.
func (g *pollGate) wait() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.shut {
		return os.ErrDeadlineExceeded
	}
	return g.sleep()
}

// sleep is wait for a caller that has the gate to itself.
func (g *pollGate) sleep() error {
	g.waits.Store(true)
	defer g.waits.Store(false)
	g.armed = false
	if err := g.raw.Read(g.checkFunc); err != nil {
		g.stale = true
		return err
	}
	return g.err
}

// check arms the gate the first time. The second time the gate has fired, and
// what it says must be taken out, or it would not fire again. It is armed already
// when it is new, and when the last sleeper was interrupted or woken for nothing: what it
// has said since woke nobody, and is taken out first.
func (g *pollGate) check(ep uintptr) bool {
	if !g.armed {
		g.armed = true
		if g.wakeCalled.Swap(false) || g.stale {
			g.take(ep)
		}
		e := syscall.EpollEvent{Events: g.ready | oneShot, Fd: int32(g.fd)}
		g.err = syscall.EpollCtl(int(ep), syscall.EPOLL_CTL_MOD, g.fd, &e)
		g.stale = g.ahead != nil && g.ahead.Load() // since before wake could know of us
		return g.stale || g.err != nil
	}
	g.stale = !g.take(ep)
	return true
}

// take takes out what the gate says, if it has fired.
func (g *pollGate) take(ep uintptr) bool {
	n, _ := syscall.EpollWait(int(ep), g.woken[:], 0)
	return n > 0
}

// interrupt sets the time from which on wait fails.
func (g *pollGate) interrupt(at time.Time) { g.file.SetDeadline(at) }

// takeOver takes the gate from all other goroutines, which were interrupted, until a time at which
// sleep fails. A later deadline undoes the interrupt, so those that have not woken yet, or were
// about to wait, must have left before it is set.
func (g *pollGate) takeOver(until time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.shut = true
	g.file.SetDeadline(until)
}

// close ends the gate. Nobody may be waiting.
func (g *pollGate) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.file.Close()
}

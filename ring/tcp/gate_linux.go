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

// A pollGate lets one goroutine at a time sleep until a socket is readable, or writable; a rawLink
// has one for each direction. It is a private epoll instance that is registered with Go's netpoller
// in place of the socket. It is armed (EPOLLONESHOT) only while a goroutine sleeps, so packets wake
// no thread while the link is being polled.
type pollGate struct {
	mu        sync.Mutex // held while a goroutine sleeps
	fd        int
	ready     uint32 // the events that it waits for
	file      *os.File
	raw       syscall.RawConn
	armed     bool
	stale     bool // it is still armed from an earlier sleep, and may have fired since
	woken     [2]syscall.EpollEvent
	checkFunc func(ep uintptr) bool
	err       error // of the epoll_ctl that arms it
	shut      bool  // only the caller of takeOver may wait; guarded by mu

	ahead      *atomic.Bool // the link may have buffered data to read; nil: never
	waits      atomic.Bool  // a goroutine sleeps, or is about to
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

// alwaysReady returns a descriptor that is always readable. Arming it makes a gate fire.
var alwaysReady = sync.OnceValues(func() (int, error) { return unix.Eventfd(1, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK) })

// enableWake prepares wake, for a socket whose reader buffers data.
func (g *pollGate) enableWake(ahead *atomic.Bool) error {
	g.ahead = ahead
	fd, err := alwaysReady()
	if err != nil {
		return err
	}
	return g.epollCtl(syscall.EPOLL_CTL_ADD, fd, 0)
}

// wake ends a wait because another goroutine has buffered data, which the socket no longer signals.
func (g *pollGate) wake() {
	if g.waits.Load() {
		g.wakeCalled.Store(true)
		fd, _ := alwaysReady()
		_ = g.epollCtl(syscall.EPOLL_CTL_MOD, fd, syscall.EPOLLIN) // a like call has succeeded in enableWake
	}
}

func (g *pollGate) epollCtl(how, fd int, events uint32) (err error) {
	refused := g.raw.Control(func(ep uintptr) {
		err = syscall.EpollCtl(int(ep), how, fd, &syscall.EpollEvent{Events: events | oneShot, Fd: int32(fd)})
	})
	if refused != nil {
		return refused
	}
	return err
}

// wait sleeps until the descriptor is ready, or in error. It may return spuriously, and
// fails after interrupt.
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

// check is the callback of RawConn.Read, and reports whether the sleep is over. The first call arms
// the gate. The second follows when it has fired, and drains the event, or it would not fire again.
// A gate that is new, or whose last sleep was interrupted or spurious, may hold an old event,
// which the first call drains before arming.
func (g *pollGate) check(ep uintptr) bool {
	if !g.armed {
		g.armed = true
		if g.wakeCalled.Swap(false) || g.stale {
			g.drain(ep)
		}
		e := syscall.EpollEvent{Events: g.ready | oneShot, Fd: int32(g.fd)}
		g.err = syscall.EpollCtl(int(ep), syscall.EPOLL_CTL_MOD, g.fd, &e)
		g.stale = g.ahead != nil && g.ahead.Load() // data was buffered before wake could see this sleeper
		return g.stale || g.err != nil
	}
	g.stale = !g.drain(ep)
	return true
}

// drain removes the pending events, and reports whether there were any.
func (g *pollGate) drain(ep uintptr) bool {
	n, _ := syscall.EpollWait(int(ep), g.woken[:], 0)
	return n > 0
}

// interrupt sets the time from which on wait fails.
func (g *pollGate) interrupt(at time.Time) { g.file.SetDeadline(at) }

// takeOver reserves the gate for the caller, whose sleep fails from until on. It must follow
// interrupt. The new deadline undoes the interrupt, so takeOver first waits for the interrupted
// sleeper to leave, and locks out later ones.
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

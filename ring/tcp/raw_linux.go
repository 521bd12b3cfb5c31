//go:build !386

// 386 has no system calls of its own for sockets.

package tcp

import (
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/ring"
)

// A rawLink is the TCP link on Linux, a ring.Pollable. It makes non-blocking system calls on a duplicate
// of the socket that is not registered with Go's netpoller: for a registered one, every packet wakes a
// thread, which disturbs a polling goroutine. To block, it sleeps at a pollGate (gate_linux.go).
type rawLink struct {
	linkBase
	fd         int
	lingerTime time.Duration // see linger

	writing  sync.Mutex // held during Push, so that Close does not close the descriptor under it
	out      frameWriter
	vec      vector
	writable *pollGate
	isLong   bool // a long frame has begun, and isSlow is not up to date
	isSlow   bool // see packetBytes

	reading  sync.Mutex // likewise
	in       frameReader
	ahead    atomic.Bool // in may hold data that the socket no longer signals
	readable *pollGate
	short    int // short Data frames received
	lowWater int // the socket's SO_RCVLOWAT, or 0 for its default; see batchWakeUps

	local   bool       // the connection stays on this host
	gauging sync.Mutex // held during Gauge and Backlog, so that release does not close the descriptor under it
}

// strideBytes is the most that one system call moves, so that a goroutine that drives
// both directions returns to the other one in time.
const strideBytes = 512 << 10

// Linux passes up to 64 KB through its network stack as one packet. A traffic shaper whose burst is smaller, as the usual
// 32 KB are, cuts such a packet into segments, and from there on the same bytes need twice the processor time. So a link
// below slowRate, in bytes a second, sends packets of at most packetBytes, which MSG_EOR keeps apart.
const (
	slowRate    = 1.5e9 / 8
	packetBytes = 28 << 10
)

// newRawLink makes a rawLink over a duplicate of a connection's socket. It returns nil
// when that cannot be done.
func (t *Transport) newRawLink(conn *net.TCPConn, k linkKeys, e ring.Edge, p Path) ring.Link {
	if t.plain {
		return nil
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil
	}
	fd := -1
	raw.Control(func(of uintptr) { fd, err = duplicate(int(of)) })
	if err != nil || fd < 0 {
		return nil
	}
	l := &rawLink{linkBase: linkBase{peer: e.Peer, addr: conn.RemoteAddr(), path: p, background: t.listener.Background}, fd: fd, lingerTime: t.linger}
	l.out = frameWriter{keys: k.send}
	l.in = frameReader{keys: k.receive, source: l.readSocket}
	l.local = isLocal(conn)
	if l.readable, err = newPollGate(fd, syscall.EPOLLIN|syscall.EPOLLRDHUP); err == nil {
		err = l.readable.enableWake(&l.ahead)
		if err == nil {
			l.writable, err = newPollGate(fd, syscall.EPOLLOUT)
		}
		if err == nil {
			return l
		}
		l.readable.close()
	}
	syscall.Close(fd)
	return nil
}

func (l *rawLink) Send(h ring.Header, body []byte) error {
	l.Begin(h, body)
	_, err := l.Push(true)
	return err
}

// Begin implements ring.Pollable.
func (l *rawLink) Begin(h ring.Header, body []byte) {
	l.out.begin(h, body)
	l.isLong = len(body) > packetBytes && !l.local
}

// Push implements ring.Pollable.
func (l *rawLink) Push(wait bool) (done bool, err error) {
	if l.closed.Load() { // linger may have the lock
		return false, l.explain(net.ErrClosed)
	}
	l.writing.Lock()
	defer l.writing.Unlock()
	for {
		if l.closed.Load() {
			return false, l.explain(net.ErrClosed)
		}
		done, err := l.transmit()
		switch err {
		case nil:
			if done || !wait {
				return done, nil
			}
		case syscall.EINTR:
		case syscall.EAGAIN:
			if !wait {
				return false, nil
			}
			if err := l.writable.wait(); err != nil {
				return false, l.explain(err)
			}
		default:
			return false, l.explain(err)
		}
	}
}

// transmit sends as much as the socket takes, at most strideBytes, and reports whether the
// frame is complete.
func (l *rawLink) transmit() (done bool, err error) {
	if l.isLong {
		l.isLong = false
		info, err := unix.GetsockoptTCPInfo(l.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		l.isSlow = err == nil && info.Delivery_rate < slowRate
	}
	most, flags := strideBytes, uintptr(sendFlags)
	if l.isSlow {
		most, flags = packetBytes, sendFlags|syscall.MSG_EOR
	}

	l.out.prepare()
	sending()
	n, no := l.vec.send(l.fd, &l.out.ready, most, flags)
	if no != 0 {
		return false, no
	}
	return l.out.advance(n), nil
}

func (l *rawLink) Next() (ring.Header, error) {
	for {
		h, ok, err := l.Poll()
		if ok || err != nil {
			return h, err
		}
		if err := l.Await(); err != nil {
			return ring.Header{}, err
		}
	}
}

// Poll implements ring.Pollable.
func (l *rawLink) Poll() (h ring.Header, ok bool, err error) {
	if l.closed.Load() {
		return ring.Header{}, false, l.explain(net.ErrClosed)
	}
	l.reading.Lock()
	defer l.reading.Unlock()

	h, ok, err = l.in.next()
	l.noteReadAhead(ok)
	l.limitLowWater()
	if ok && h.Kind == ring.Data && h.Length <= copyBytes {
		l.delayAcks()
	}
	return h, ok, l.explain(err)
}

// delayAcks is called for each short frame. If a connection carries data in one direction only, Linux acknowledges
// every short packet, which costs nearly as much as sending it. This asks for fewer acknowledgements, again and again,
// because the kernel forgets the request after a pause.
func (l *rawLink) delayAcks() {
	const every = 32
	if l.short++; l.short%every == 0 {
		_ = syscall.SetsockoptInt(l.fd, syscall.IPPROTO_TCP, syscall.TCP_QUICKACK, 0) // a failure costs only speed
	}
}

func (l *rawLink) Read(p []byte) (int, error) {
	for {
		n, err := l.TryRead(p)
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}
		if err := l.Await(); err != nil {
			return 0, err
		}
	}
}

// TryRead implements ring.Pollable.
func (l *rawLink) TryRead(p []byte) (n int, err error) {
	if l.closed.Load() {
		return 0, l.explain(net.ErrClosed)
	}
	l.reading.Lock()
	defer l.reading.Unlock()
	if l.in.rest == 0 {
		return 0, io.EOF
	}

	n, err = l.in.read(p[:min(len(p), strideBytes)])
	l.noteReadAhead(n > 0)
	l.limitLowWater()
	return n, l.explain(err)
}

// noteReadAhead records whether data may be buffered, and if so wakes a goroutine in Await.
func (l *rawLink) noteReadAhead(ahead bool) {
	l.ahead.Store(ahead)
	if ahead && l.in.hasNextFrame() {
		l.readable.wake()
	}
}

// readSocket is a non-blocking read; it returns 0 and no error if no data is available.
func (l *rawLink) readSocket(p []byte) (int, error) {
	for {
		if l.closed.Load() {
			return 0, net.ErrClosed
		}
		n, no := recv(l.fd, p)
		switch {
		case no == syscall.EAGAIN:
			return 0, nil
		case no == syscall.EINTR:
		case no != 0:
			return 0, no
		case n == 0:
			return 0, io.EOF
		default:
			return n, nil
		}
	}
}

// Await implements ring.Pollable.
func (l *rawLink) Await() error {
	if l.ahead.Load() {
		return nil
	}
	l.batchWakeUps()
	return l.explain(l.readable.wait())
}

// wakeBytes is how much of a long frame arrives before its reader wakes up. It is well below the default receive buffer.
const wakeBytes = 32 << 10

// batchWakeUps lets the socket become readable only once wakeBytes of the current frame have arrived, or all its rest.
// Otherwise every packet of a slow link would wake the reader, which takes most of a processor.
func (l *rawLink) batchWakeUps() {
	if l.local || !l.reading.TryLock() {
		return
	}
	defer l.reading.Unlock()

	if missing := l.in.missing(); l.lowWater == 0 && missing > readBytes && !l.closed.Load() {
		l.lowWater = min(missing, wakeBytes)
		_ = syscall.SetsockoptInt(l.fd, syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, l.lowWater) // a failure costs only speed
	}
}

// limitLowWater undoes batchWakeUps once less than that is left of the frame, after which nothing need arrive.
// It follows every read, since another goroutine may be in Await already.
func (l *rawLink) limitLowWater() {
	if l.lowWater > 0 && l.in.missing() < l.lowWater {
		l.lowWater = 0
		_ = syscall.SetsockoptInt(l.fd, syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, 1) // it fails only if the first call has
	}
}

// Wake implements bundle.Conn.
func (l *rawLink) Wake() {
	l.ahead.Store(true)
	l.readable.wake()
}

// Backlog implements bundle.Conn with the kernel's counters. Kernels before 4.10 do not count the busy time.
func (l *rawLink) Backlog() (bytes int, busy time.Duration) {
	l.gauging.Lock()
	defer l.gauging.Unlock()
	if l.closed.Load() {
		return 0, 0
	}

	queued, _ := unix.IoctlGetUint32(l.fd, unix.SIOCOUTQ) // after a failure, the shares are merely uneven
	if info, err := unix.GetsockoptTCPInfo(l.fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
		busy = time.Duration(info.Busy_time-info.Rwnd_limited) * time.Microsecond
	}
	return int(queued), busy
}

// Gauge implements ring.Gauged with the kernel's counters, which include segments that wait behind a lost one.
func (l *rawLink) Gauge() ring.Gauge {
	l.gauging.Lock()
	defer l.gauging.Unlock()
	if l.closed.Load() {
		return ring.Gauge{}
	}
	if l.local { // a queue within a host reflects load, but the other end may be a forwarder to a slow line
		return ring.Gauge{Arrivals: l.in.arrivals.Load()}
	}

	info, err := unix.GetsockoptTCPInfo(l.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return ring.Gauge{}
	}
	queueing := time.Duration(info.Rtt-min(info.Min_rtt, info.Rtt)) * time.Microsecond
	return ring.Gauge{Arrivals: info.Data_segs_in, Queueing: queueing}
}

// Close ends the sending half in order, as link.Close does.
func (l *rawLink) Close() error {
	l.once.Do(func() {
		l.closed.Store(true)
		l.readable.interrupt(past)
		l.writable.interrupt(past)
		syscall.Shutdown(l.fd, syscall.SHUT_WR)
		if !l.background(l.linger) {
			l.lockBoth()
			l.release()
		}
	})
	return nil
}

// lockBoth waits until nobody uses the descriptor; see Close.
func (l *rawLink) lockBoth() {
	l.writing.Lock()
	l.reading.Lock()
}

// linger discards incoming data until the peer closes its end or lingerTime has elapsed.
func (l *rawLink) linger() {
	l.lockBoth()
	defer l.release()
	l.ahead.Store(false) // only the descriptor counts
	l.readable.takeOver(time.Now().Add(l.lingerTime))
	for {
		switch n, no := recv(l.fd, l.in.skipped[:]); {
		case no == syscall.EAGAIN:
			if l.readable.sleep() != nil {
				return
			}
		case no == syscall.EINTR:
		case no != 0 || n == 0:
			return
		}
	}
}

func (l *rawLink) release() {
	l.readable.close()
	l.writable.close()
	l.gauging.Lock()
	syscall.Close(l.fd)
	l.gauging.Unlock()
	l.reading.Unlock()
	l.writing.Unlock()
}

// A vector holds the arguments of sendmsg. It is a field of the link, because memory that the
// kernel reads must not be on a stack, which may move.
type vector struct {
	parts [2]syscall.Iovec
	msg   syscall.Msghdr
}

const sendFlags = syscall.MSG_DONTWAIT | syscall.MSG_NOSIGNAL

// send sends as much of two buffers as the socket takes, but no more than most, without blocking.
func (v *vector) send(fd int, left *[2][]byte, most int, flags uintptr) (int, syscall.Errno) {
	total := min(len(left[0])+len(left[1]), most)
	if len(left[0]) >= total {
		return transfer(syscall.SYS_SENDTO, fd, left[0][:total], flags)
	}
	if len(left[0]) == 0 {
		return transfer(syscall.SYS_SENDTO, fd, left[1][:total], flags)
	}
	v.parts[0] = syscall.Iovec{Base: &left[0][0]}
	v.parts[0].SetLen(len(left[0]))
	v.parts[1] = syscall.Iovec{Base: &left[1][0]}
	v.parts[1].SetLen(total - len(left[0]))
	v.msg = syscall.Msghdr{Iov: &v.parts[0], Iovlen: 2}
	n, _, no := syscall.RawSyscall(syscall.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(&v.msg)), flags)
	v.parts[1].Base = nil
	return int(n), no
}

func recv(fd int, p []byte) (int, syscall.Errno) {
	return transfer(syscall.SYS_RECVFROM, fd, p, syscall.MSG_DONTWAIT)
}

// transfer calls sendto or recvfrom and bypasses Go's scheduler. The call never blocks, and
// the scheduler might otherwise give our processor to another thread while the kernel copies.
func transfer(trap uintptr, fd int, p []byte, flags uintptr) (int, syscall.Errno) {
	n, _, no := syscall.RawSyscall6(trap, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(p))), uintptr(len(p)), flags, 0, 0)
	return int(n), no
}

// duplicate is dup with close-on-exec.
func duplicate(fd int) (int, error) {
	n, _, no := syscall.Syscall(syscall.SYS_FCNTL, uintptr(fd), syscall.F_DUPFD_CLOEXEC, 0)
	if no != 0 {
		return -1, no
	}
	return int(n), nil
}

//go:build !386

// 386 has no system calls of its own for sockets.

package tcp

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/ringrun/ringrun/ring"
	"golang.org/x/sys/unix"
)

// A rawLink is the TCP link on Linux, a ring.Pollable. It makes non-blocking system calls on a duplicate
// of the socket that is not registered with Go's netpoller: for a registered one, every packet wakes a
// thread, which disturbs a polling goroutine. To block, it sleeps at a pollGate (gate_linux.go).
type rawLink struct {
	linkBase
	fd         int
	lingerTime time.Duration // see linger

	writing   sync.Mutex // held during Push, so that Close does not close the descriptor under it
	head      [ring.HeaderBytes + copyBytes]byte
	left      [2][]byte // the unsent part of the current frame: header and body
	vec       vector
	tlsSealer *tlsSealer // nil: nothing is encrypted
	writable  *pollGate

	reading  sync.Mutex // likewise
	buf      []byte     // bytes read ahead, a part of room
	rest     int        // bytes of the body not yet read
	room     [readBytes]byte
	ahead    atomic.Bool // buf or TLS may hold data that the socket no longer signals
	readable *pollGate
	short    int // short Data frames received

	local   bool       // the connection stays on this host
	gauging sync.Mutex // held during Gauge, so that release does not close the descriptor under it
}

const (
	// copyBytes is the largest body that is copied behind its header, which is cheaper
	// than a vectored write.
	copyBytes = 2 << 10
	// strideBytes is the most that one system call moves, so that a goroutine that drives
	// both directions returns to the other one in time.
	strideBytes = 512 << 10
)

// newRawLink makes a rawLink of a connection, which it takes over. It returns nil
// when that cannot be done.
func (t *Transport) newRawLink(conn *net.TCPConn, s *tlsSealer, e ring.Edge, p Path) ring.Link {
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
	l := &rawLink{linkBase: linkBase{peer: e.Peer, addr: conn.RemoteAddr(), path: p, background: t.listener.Background}, fd: fd, lingerTime: t.linger, tlsSealer: s}
	l.local = isLocal(conn)
	if l.readable, err = newPollGate(fd, syscall.EPOLLIN|syscall.EPOLLRDHUP); err == nil {
		err = l.readable.enableWake(&l.ahead)
		if err == nil {
			l.writable, err = newPollGate(fd, syscall.EPOLLOUT)
		}
		if err == nil {
			conn.Close()
			if s != nil {
				l.ahead.Store(true) // TLS may have read ahead
				s.pipe.attach(l.readSocket)
			}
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
	head := h.AppendTo(l.head[:0])
	if len(body) <= copyBytes {
		head, body = append(head, body...), nil
	}
	l.left = [2][]byte{head, body}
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
	if l.tlsSealer != nil {
		return l.tlsSealer.transmit(l.fd, &l.left)
	}
	sending()
	n, no := l.vec.send(l.fd, &l.left)
	if no != 0 {
		return false, no
	}
	return advance(&l.left, n), nil
}

// advance drops n sent bytes from left, and reports whether nothing remains.
func advance(left *[2][]byte, n int) bool {
	for i := range left {
		k := min(n, len(left[i]))
		left[i] = left[i][k:]
		n -= k
	}
	if len(left[0])+len(left[1]) > 0 {
		return false
	}
	*left = [2][]byte{}
	return true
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
	defer func() { l.noteReadAhead(ok) }()
	for l.rest > 0 || len(l.buf) < ring.HeaderBytes {
		n := min(l.rest, len(l.buf))
		l.buf, l.rest = l.buf[n:], l.rest-n
		if len(l.buf) >= ring.HeaderBytes {
			break
		}
		more, err := l.receive(l.room[copy(l.room[:], l.buf):])
		if more == 0 || err != nil {
			return ring.Header{}, false, err
		}
		l.buf = l.room[:len(l.buf)+more]
	}
	h, err = ring.ParseHeader(l.buf)
	if err != nil {
		return h, false, l.explain(err)
	}
	l.buf, l.rest = l.buf[ring.HeaderBytes:], int(h.Length)
	if h.Kind == ring.Data && h.Length <= copyBytes {
		l.delayAcks()
	}
	return h, true, nil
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
	if l.rest == 0 {
		return 0, io.EOF
	}
	p = p[:min(len(p), l.rest, strideBytes)]
	if len(l.buf) > 0 {
		n = copy(p, l.buf)
		l.buf = l.buf[n:]
	} else if len(p) > 0 {
		n, err = l.receive(p)
	}
	l.rest -= n
	l.noteReadAhead(n > 0)
	return n, err
}

// noteReadAhead records whether data may be buffered, and if so wakes a goroutine in Await.
func (l *rawLink) noteReadAhead(ahead bool) {
	l.ahead.Store(ahead)
	if ahead && (len(l.buf) > l.rest || l.tlsSealer != nil) { // something of the next frame
		l.readable.wake()
	}
}

// receive reads the available bytes, possibly none, into p, through TLS if the link has it.
func (l *rawLink) receive(p []byte) (int, error) {
	if l.closed.Load() {
		return 0, l.explain(net.ErrClosed)
	}
	draw := l.readSocket
	if l.tlsSealer != nil {
		draw = l.tlsSealer.readPlain
	}
	n, err := draw(p)
	return n, l.explain(err)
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
			received()
			return n, nil
		}
	}
}

// Await implements ring.Pollable.
func (l *rawLink) Await() error {
	if l.ahead.Load() {
		return nil
	}
	return l.explain(l.readable.wait())
}

// Gauge implements ring.Gauged with the kernel's counters, which include segments that wait behind a lost one.
func (l *rawLink) Gauge() ring.Gauge {
	l.gauging.Lock()
	defer l.gauging.Unlock()
	if l.local || l.closed.Load() {
		return ring.Gauge{}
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
		switch n, no := recv(l.fd, l.room[:]); {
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

// transmit sends pending ciphertext; if there is none, it first encrypts the next part of left.
// It reports whether the frame is complete.
func (s *tlsSealer) transmit(fd int, left *[2][]byte) (done bool, err error) {
	if s.pipe.empty() {
		room := sealBytes
		for i := range left {
			part := left[i][:min(len(left[i]), room)]
			if len(part) == 0 {
				continue
			}
			if _, err := s.Write(part); err != nil {
				return false, err
			}
			left[i] = left[i][len(part):]
			room -= len(part)
		}
	}
	if no := s.pipe.flush(fd); no != 0 {
		return false, no
	}
	return s.pipe.empty() && advance(left, 0), nil
}

func (p *tlsPipe) empty() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.out) == 0
}

// flush sends as much of the buffered ciphertext as the socket takes.
func (p *tlsPipe) flush(fd int) syscall.Errno {
	p.mu.Lock()
	defer p.mu.Unlock()
	sending()
	n, no := transfer(syscall.SYS_SENDTO, fd, p.out[p.sent:], sendFlags)
	if no != 0 {
		return no
	}
	if p.sent += n; p.sent == len(p.out) {
		p.out, p.sent = p.out[:0], 0
	}
	return 0
}

// readPlain is a non-blocking read of decrypted bytes.
func (s *tlsSealer) readPlain(p []byte) (int, error) {
	n, err := s.Read(p)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = nil
	}
	return n, err
}

// A vector holds the arguments of sendmsg. It is a field of the link, because memory that the
// kernel reads must not be on a stack, which may move.
type vector struct {
	parts [2]syscall.Iovec
	msg   syscall.Msghdr
}

const sendFlags = syscall.MSG_DONTWAIT | syscall.MSG_NOSIGNAL

// send sends as much of two buffers as the socket takes, at most strideBytes, without blocking.
func (v *vector) send(fd int, left *[2][]byte) (int, syscall.Errno) {
	total := min(len(left[0])+len(left[1]), strideBytes)
	if len(left[1]) == 0 {
		return transfer(syscall.SYS_SENDTO, fd, left[0], sendFlags)
	}
	if len(left[0]) == 0 {
		return transfer(syscall.SYS_SENDTO, fd, left[1][:total], sendFlags)
	}
	v.parts[0] = syscall.Iovec{Base: &left[0][0]}
	v.parts[0].SetLen(len(left[0]))
	v.parts[1] = syscall.Iovec{Base: &left[1][0]}
	v.parts[1].SetLen(total - len(left[0]))
	v.msg = syscall.Msghdr{Iov: &v.parts[0], Iovlen: 2}
	n, _, no := syscall.RawSyscall(syscall.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(&v.msg)), sendFlags)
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

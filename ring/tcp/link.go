package tcp

import (
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// A link is the portable ring.Link, over any net.Conn, which it reads and writes with blocking calls. Relayed
// connections and systems other than Linux use it; on Linux a direct TCP connection becomes a rawLink
// (raw_linux.go), which can be polled.
type link struct {
	linkBase
	conn net.Conn

	out frameWriter
	vec net.Buffers // over out.ready

	reading sync.Mutex // held during a read, and by linger while it drains the connection
	in      frameReader
}

// A linkBase is what link and rawLink have in common.
type linkBase struct {
	peer       string // the other end
	addr       net.Addr
	path       Path
	background func(func()) bool
	once       sync.Once
	closed     atomic.Bool
}

// lingerTime is how long a closed link waits for the other end to close.
const lingerTime = time.Second

// newLink makes a link of a connection whose handshakes are done.
func (t *Transport) newLink(conn net.Conn, k linkKeys, e ring.Edge, p Path) ring.Link {
	if c := socketOf(conn); c != nil {
		c.SetNoDelay(true)
		tune(c)
		if l := t.newRawLink(c, k, e, p); l != nil {
			conn.Close() // the link has a duplicate of the socket
			return l
		}
	}
	l := newPlain(conn, k, e, t.listener.Background)
	l.path = p
	return l
}

// newPlain makes a link of any connection. background starts the link's linger, which ends
// within a second or so.
func newPlain(conn net.Conn, k linkKeys, e ring.Edge, background func(func()) bool) *link {
	return &link{
		linkBase: linkBase{peer: e.Peer, addr: conn.RemoteAddr(), background: background},
		conn:     conn,
		out:      frameWriter{keys: k.send},
		in:       frameReader{keys: k.receive, source: conn.Read},
	}
}

func (l *link) Send(h ring.Header, body []byte) error {
	l.out.begin(h, body)
	for l.out.prepare() {
		// WriteTo consumes the elements of ready. On a stream of the membership node, even an empty one would be a write.
		l.vec = l.out.ready[:]
		if len(l.vec[1]) == 0 {
			l.vec = l.vec[:1]
		}
		sending()
		_, err := l.vec.WriteTo(l.conn)
		l.out.ready = [2][]byte{}
		if err != nil {
			return l.explain(err)
		}
	}
	return nil
}

// beginRead locks reading, unless the link is closed. It never waits: a link has one receiver, so only linger can hold the lock.
func (l *link) beginRead() bool { return !l.closed.Load() && l.reading.TryLock() }

func (l *link) Next() (ring.Header, error) {
	if !l.beginRead() {
		return ring.Header{}, l.explain(net.ErrClosed)
	}
	defer l.reading.Unlock()
	for {
		h, ok, err := l.in.next()
		if ok || err != nil {
			return h, l.explain(err)
		}
	}
}

func (l *link) Read(p []byte) (int, error) {
	if !l.beginRead() {
		return 0, l.explain(net.ErrClosed)
	}
	defer l.reading.Unlock()
	if l.in.rest == 0 {
		return 0, io.EOF
	}
	n, err := l.in.read(p)
	return n, l.explain(err)
}

// Gauge implements ring.Gauged. An encrypted link returns bytes only when their whole record has arrived.
func (l *link) Gauge() ring.Gauge { return ring.Gauge{Arrivals: l.in.arrivals.Load()} }

// explain adds the peer and its address to err. After Close any error becomes net.ErrClosed.
// io.EOF becomes io.ErrUnexpectedEOF, because a peer that leaves in order sends Bye first.
func (e *linkBase) explain(err error) error {
	if err == nil {
		return nil
	}
	if e.closed.Load() {
		err = net.ErrClosed
	} else if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("tcp: %s at %v: %w", e.peer, e.addr, err)
}

// Close shuts down the sending half, so that everything sent before arrives. Closing a
// socket with unread data would reset it, and the peer could lose our last frames; so
// linger discards incoming data in the background, until the peer closes its end too.
func (l *link) Close() error {
	l.once.Do(func() {
		l.closed.Store(true)
		l.conn.SetDeadline(past)
		c, ok := l.conn.(interface{ CloseWrite() error })
		if !ok || c.CloseWrite() != nil || !l.background(l.linger) {
			l.conn.Close()
		}
	})
	return nil
}

func (l *link) linger() {
	defer l.conn.Close()
	l.reading.Lock()
	defer l.reading.Unlock()
	l.conn.SetReadDeadline(time.Now().Add(lingerTime))
	io.Copy(io.Discard, l.conn)
}

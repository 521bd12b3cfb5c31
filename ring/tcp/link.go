package tcp

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// A link is the portable ring.Link, over any net.Conn: each frame is its header followed by its
// body, read and written with blocking calls. Relayed connections and systems other than Linux use
// it; on Linux a direct TCP connection becomes a rawLink (raw_linux.go), which can be polled.
type link struct {
	linkBase
	conn net.Conn // perhaps TLS
	wire net.Conn // the connection under TLS, or conn itself
	pipe *tlsPipe // nil without TLS

	head []byte      // of Send: the encoded header
	both [2][]byte   // header and body
	vec  net.Buffers // over both

	reading sync.Mutex // held during a read, and by linger while it drains the connection
	in      *bufio.Reader
	rest    int // bytes of the body not yet read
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

const (
	// readBytes is the size of the read buffer: enough for headers and small
	// frames, and small enough that most of a large body bypasses it.
	readBytes = 4 << 10
	// lingerTime is how long a closed link waits for the other end to close.
	lingerTime = time.Second
)

// newLink makes a link of a connection whose handshake is done, with TLS if
// there is a tlsSealer.
func (t *Transport) newLink(conn net.Conn, s *tlsSealer, e ring.Edge, p Path) ring.Link {
	if c, ok := conn.(*net.TCPConn); ok {
		c.SetNoDelay(true)
		tune(c)
		if l := t.newRawLink(c, s, e, p); l != nil {
			return l
		}
	}
	l := newPlain(conn, e, t.listener.Background)
	l.path = p
	if s != nil {
		l.conn = s
		l.pipe = s.pipe
		l.in.Reset(s)
	}
	return l
}

// newPlain makes a link of any connection. background starts the link's linger, which ends
// within a second or so.
func newPlain(conn net.Conn, e ring.Edge, background func(func()) bool) *link {
	return &link{linkBase: linkBase{peer: e.Peer, addr: conn.RemoteAddr(), background: background}, conn: conn, wire: conn, in: bufio.NewReaderSize(conn, readBytes)}
}

func (l *link) Send(h ring.Header, body []byte) error {
	l.head = h.AppendTo(l.head[:0])
	l.both = [2][]byte{l.head, body}
	l.vec = l.both[:]
	sending()
	_, err := l.vec.WriteTo(l.conn)
	l.both[1] = nil
	return l.explain(err)
}

func (l *link) Next() (ring.Header, error) {
	if l.closed.Load() { // linger may have the lock
		return ring.Header{}, l.explain(net.ErrClosed)
	}
	l.reading.Lock()
	defer l.reading.Unlock()
	n, err := l.in.Discard(l.rest)
	if l.rest -= n; err != nil {
		return ring.Header{}, l.explain(err)
	}
	b, err := l.in.Peek(ring.HeaderBytes)
	if err != nil {
		return ring.Header{}, l.explain(err)
	}
	received()
	h, err := ring.ParseHeader(b)
	if err != nil {
		return ring.Header{}, l.explain(err)
	}
	l.in.Discard(ring.HeaderBytes)
	l.rest = int(h.Length)
	return h, nil
}

func (l *link) Read(p []byte) (int, error) {
	if l.closed.Load() {
		return 0, l.explain(net.ErrClosed)
	}
	l.reading.Lock()
	defer l.reading.Unlock()
	if l.rest == 0 {
		return 0, io.EOF
	}
	n, err := l.in.Read(p[:min(len(p), l.rest)])
	l.rest -= n
	return n, l.explain(err)
}

// Gauge implements ring.Gauged. TLS returns bytes only when their whole record has arrived.
func (l *link) Gauge() ring.Gauge {
	if l.pipe == nil {
		return ring.Gauge{}
	}
	return ring.Gauge{Arrivals: l.pipe.arrivals.Load()}
}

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
		l.wire.SetDeadline(past)
		c, ok := l.wire.(interface{ CloseWrite() error })
		if !ok || c.CloseWrite() != nil || !l.background(l.linger) {
			l.wire.Close()
		}
	})
	return nil
}

func (l *link) linger() {
	defer l.wire.Close()
	l.reading.Lock()
	defer l.reading.Unlock()
	l.wire.SetReadDeadline(time.Now().Add(lingerTime))
	io.Copy(io.Discard, l.wire)
}

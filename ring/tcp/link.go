package tcp

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
)

const (
	// readBytes is the size of the read buffer: enough for headers and small
	// frames, little enough that most of a large body goes past it.
	readBytes = 4 << 10
	// lingerTime is how long a closed link waits for the other end to close.
	lingerTime = time.Second
)

// An end is what all links have.
type end struct {
	peer       string // the other end
	addr       net.Addr
	path       Path
	background func(func()) bool
	once       sync.Once
	closed     atomic.Bool
}

// A link is a ring.Link over one connection.
type link struct {
	end
	conn net.Conn // perhaps TLS
	wire net.Conn // what is beneath

	head []byte      // of Send: the encoded header
	both [2][]byte   // header and body
	vec  net.Buffers // over both

	reading sync.Mutex // held while somebody reads: Close must read what is left
	in      *bufio.Reader
	rest    int // bytes of the body not yet read
}

// newLink makes a link of a connection whose handshake is done, with TLS if
// there is a tlsSealer.
func (t *Transport) newLink(conn net.Conn, s *tlsSealer, e ring.Edge, p Path) ring.Link {
	if c, ok := conn.(*net.TCPConn); ok {
		c.SetNoDelay(true)
		tune(c)
		if l := t.direct(c, s, e, p); l != nil {
			return l
		}
	}
	l := newPlain(conn, e, t.listener.Background)
	l.path = p
	if s != nil {
		l.conn = s
		l.in.Reset(s)
	}
	return l
}

// newPlain makes a link of any connection. What it runs in the background must
// end within a second or so.
func newPlain(conn net.Conn, e ring.Edge, background func(func()) bool) *link {
	return &link{end: end{peer: e.Peer, addr: conn.RemoteAddr(), background: background}, conn: conn, wire: conn, in: bufio.NewReaderSize(conn, readBytes)}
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
	if l.closed.Load() { // whoever lingers has the lock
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

// explain names the other end, and net.ErrClosed where Close is the reason. The
// connection's own end is never a clean io.EOF: a peer says Bye first.
func (e *end) explain(err error) error {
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

// Close ends the sending half in order, so that everything sent before arrives.
// A connection closed with something left to read would be reset instead, and
// the peer could lose our last words; so that is read in the background, until
// the peer closes its end too.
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

// Privacy says which links are encrypted. The two ends of a link need not say
// the same: what one of them must have the other one accepts.
type Privacy int

const (
	// BetweenHosts encrypts what leaves this host.
	BetweenHosts Privacy = iota
	// Always encrypts all links.
	Always
	// Never encrypts nothing, and refuses peers that insist.
	Never
)

// privacy is what this end wants of a connection.
func (c *Config) privacy(conn net.Conn) accept.Privacy {
	switch {
	case c.TLS == nil || c.Privacy == Never:
		return accept.Never
	case c.Privacy == BetweenHosts && isLocal(conn):
		return accept.Either
	}
	return accept.Always
}

// isLocal reports whether a connection stays on this host.
func isLocal(conn net.Conn) bool {
	addr, ok := conn.RemoteAddr().(*net.TCPAddr)
	_, detour := conn.(detoured)
	return ok && !detour && onThisHost(addr.IP)
}

// onThisHost reports whether an address is one of this host's own.
func onThisHost(ip net.IP) bool {
	if ip.IsLoopback() {
		return true
	}
	own, _ := net.InterfaceAddrs() // without them it is only slower
	return slices.ContainsFunc(own, func(a net.Addr) bool {
		n, ok := a.(*net.IPNet)
		return ok && n.IP.Equal(ip)
	})
}

// A tlsSealer is the TLS of a connection. While the two greet each other it reads and
// writes the connection, and may wait. Later a link may have it turned: then what
// it writes is collected, for the link to send, and what it reads comes from the
// link, which need not wait.
type tlsSealer struct {
	*tls.Conn
	pipe *pipe
}

// errUnbound: somebody between the two has joined the ends of two connections.
var errUnbound = errors.New("the TLS at the other end is that of another connection")

// newTlsSealer greets the other end. The caller sees to it that it ends.
func newTlsSealer(ctx context.Context, v *accept.Conn, cfg *tls.Config, dialed bool) (*tlsSealer, error) {
	cfg = cfg.Clone()
	cfg.MinVersion = tls.VersionTLS13
	cfg.NextProtos = []string{v.Name}
	cfg.SessionTicketsDisabled = true
	cfg.DynamicRecordSizingDisabled = true
	s := &tlsSealer{pipe: &pipe{Conn: v.Conn}}
	if dialed {
		s.Conn = tls.Client(s.pipe, cfg)
	} else {
		s.Conn = tls.Server(s.pipe, cfg)
	}
	if err := s.HandshakeContext(ctx); err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	if s.ConnectionState().NegotiatedProtocol != v.Name {
		return nil, fmt.Errorf("TLS: %w", errUnbound)
	}
	return s, nil
}

// A pipe is what TLS takes for the network.
type pipe struct {
	net.Conn                             // until it is turned
	recv     func(p []byte) (int, error) // after that: 0 and no error if nothing is here

	mu   sync.Mutex // guards out and sent: who reads may have to write an alert
	out  []byte     // collected since it was empty
	sent int        // bytes of it
}

// sealBytes is how much of a frame is encrypted at a time: enough that a system
// call is worth it, little enough to stay in the caches.
const sealBytes = 64 << 10

// turn lets a link send and receive from now on.
func (p *pipe) turn(recv func(p []byte) (int, error)) {
	p.recv = recv
	p.out = make([]byte, 0, sealBytes+sealBytes/64+512)
}

// Read returns what is here. That there is nothing is for TLS a deadline that has
// passed, after which one may read again.
func (p *pipe) Read(b []byte) (int, error) {
	if p.recv == nil {
		return p.Conn.Read(b)
	}
	n, err := p.recv(b)
	if n == 0 && err == nil {
		err = os.ErrDeadlineExceeded
	}
	return n, err
}

func (p *pipe) Write(b []byte) (int, error) {
	if p.recv == nil {
		return p.Conn.Write(b)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.out = append(p.out, b...)
	return len(b), nil
}

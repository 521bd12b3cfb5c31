package relay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/membership/first"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// Opening streams to peers. A route is one way to connect: directly, by asking a peer behind a NAT
// to dial back, or through a member that relays. routesTo (routes.go) lists the routes, and they are
// raced with staggered starts, as in Happy Eyeballs, until one completes the handshake.

// Dial opens an authenticated stream to the peer at an address; kind is one of package hello's.
// If nobody listens at the peer's port, the error wraps syscall.ECONNREFUSED.
func (n *Network) Dial(ctx context.Context, addr string, kind byte) (s *Stream, w hello.Welcome, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)()
	if n.ctx.Err() != nil {
		return nil, w, ErrClosed
	}
	if OnlyDialsOut(addr) && !n.reaches(addr) { // for other addresses dialFirst checks each route
		<-ctx.Done()
		return nil, w, context.Cause(ctx)
	}
	if s, w, err = n.dialFirst(ctx, n.routesTo(addr), kind); err != nil {
		return nil, w, err
	}
	if to, err := netip.ParseAddrPort(addr); err == nil && Virtual(to.Addr()) && to.Addr() != VirtualAddr(w.ID) {
		s.Close()
		return nil, w, fmt.Errorf("a different peer, %q, answers in its place", w.ID)
	}
	return s, w, nil
}

const (
	// connectTimeout bounds the TCP connect, not the handshake: the kernel retransmits a lost SYN
	// at growing intervals, so a fresh attempt is faster.
	connectTimeout = time.Second
	// headStart is how long one route to a peer is tried before the next.
	headStart = 250 * time.Millisecond
)

var (
	// ErrClosed reports that this peer has ended.
	ErrClosed = errors.New("membership: closed")
	// ErrNoRoute reports that a peer can only dial outwards, and that none of its relays is known.
	ErrNoRoute = errors.New("no member has a connection to it")
)

// Ask returns who listens at an address, and whether that is on this host.
func (n *Network) Ask(ctx context.Context, addr string) (w hello.Welcome, sameHost bool, err error) {
	s, w, err := n.Dial(ctx, addr, hello.Probe)
	if err != nil {
		return hello.Welcome{}, false, err
	}
	defer s.Close()
	return w, AddrPort(s.LocalAddr()).Addr() == AddrPort(s.RemoteAddr()).Addr(), nil
}

// dialFirst opens a stream by the first route that leads to a peer.
func (n *Network) dialFirst(ctx context.Context, routes []route, kind byte) (*Stream, hello.Welcome, error) {
	m, err := tryRoutes(ctx, routes, func(ctx context.Context, by route) (authConn, error) {
		if by.at != "" && !n.reaches(by.at) {
			<-ctx.Done()
			return authConn{}, context.Cause(ctx)
		}
		if by.open == nil {
			by.open = func(ctx context.Context) (net.Conn, error) { return n.direct(ctx, by.at) }
		}
		m, err := by.connect(ctx, n.Self, kind)
		if err != nil {
			return authConn{}, err
		}
		if by.at != "" { // a peer that dials back does so from any port, and does not listen there
			n.confirm(m.ID, AddrPort(m.RemoteAddr()))
		}
		s := n.NewStream(m.Conn)
		s.Via = by.via
		s.Of(m.ID)
		m.Conn = s
		return m, nil
	})
	if err != nil {
		return nil, hello.Welcome{}, err
	}
	return m.Conn.(*Stream), m.Welcome, nil
}

// direct opens a connection without the help of others.
func (n *Network) direct(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	return n.port.Dial(ctx, addr)
}

// A route is one way to a peer.
type route struct {
	at    string                                      // the address that is dialed; "": see open
	open  func(ctx context.Context) (net.Conn, error) // nil: at is dialed
	via   string                                      // ID of the relay, or ""
	proof bool                                        // a refusal, or the answer of another peer, proves that the peer is dead
	want  string                                      // without proof: the ID that must answer, since a private address may be another host's
}

// An authConn is a connection after the handshake, with the peer's answer.
type authConn struct {
	net.Conn
	hello.Welcome
}

// connect opens the route's connection and runs the handshake. On a route without proof, the error
// never wraps ECONNREFUSED.
func (by route) connect(ctx context.Context, self *hello.Identity, kind byte) (m authConn, err error) {
	if m.Conn, err = by.open(ctx); err == nil {
		err = hello.Within(ctx, m.Conn, func() (err error) {
			m.Welcome, err = self.Dial(m.Conn, kind)
			return err
		})
		if err == nil && !by.proof && by.want != "" {
			err = errIfOther(by.want, m.ID)
		}
		if err != nil {
			m.Close()
		}
	}
	if !by.proof && errors.Is(err, syscall.ECONNREFUSED) {
		err = fmt.Errorf("the connection was refused, which does not prove that the peer is dead: %v", err)
	}
	return m, err
}

func errIfOther(want, is string) error {
	if want != is {
		return fmt.Errorf("a different peer, %q, answers there", is)
	}
	return nil
}

// tryRoutes races the routes until one succeeds or proves the peer dead. Each starts headStart
// after the previous one, or as soon as that fails.
func tryRoutes(ctx context.Context, routes []route, take func(context.Context, route) (authConn, error)) (authConn, error) {
	if len(routes) == 0 {
		return authConn{}, ErrNoRoute
	}
	ways := make([]func(context.Context) (authConn, error), len(routes))
	for i, by := range routes {
		ways[i] = func(ctx context.Context) (authConn, error) { return take(ctx, by) }
	}
	refused := func(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) } // only routes with proof return that
	m, errs := first.Race[authConn]{Pause: headStart, Drop: func(m authConn) { m.Close() }, Ends: refused}.Run(ctx, ways...)
	if i := slices.IndexFunc(errs, refused); i >= 0 {
		return m, errs[i] // the other errors are irrelevant then
	}
	if len(errs) == 1 {
		return m, errs[0]
	}
	return m, errors.Join(errs...)
}

// A Stream is a connection to a peer, direct or relayed. It is closed when the Network ends.
type Stream struct {
	net.Conn
	Via    string // ID of the relay, or ""
	ledger *trust.Ledger
	forget func() bool
	undoOf func() bool // nil: Of was not called
	once   sync.Once
	done   chan struct{} // closed by Close
}

// NewStream returns a Stream over a connection.
func (n *Network) NewStream(c net.Conn) *Stream {
	s := &Stream{Conn: c, ledger: n.Self.Ledger, done: make(chan struct{})}
	s.forget = context.AfterFunc(n.ctx, s.shut)
	return s
}

// Of names the peer at the other end, before the stream is handed on. If that is a guest's, the stream is closed
// when the guest is forgotten.
func (s *Stream) Of(id string) { s.undoOf = s.ledger.AfterForget(id, s.shut) }

// Way returns the ID of the stream's relay, or else whether the dialed peer has dialed back.
func (s *Stream) Way() (via string, back bool) {
	_, called := s.Conn.(*Stream) // the stream below is one of kind Answer
	return s.Via, called && s.Via == ""
}

// NetConn returns the connection below, as [tls.Conn] does; close the stream, not that.
func (s *Stream) NetConn() net.Conn { return s.Conn }

// CloseWrite half-closes the stream, if the connection supports that.
func (s *Stream) CloseWrite() error {
	if c, ok := s.Conn.(interface{ CloseWrite() error }); ok {
		return c.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Wait returns when the stream is closed.
func (s *Stream) Wait() { <-s.done }

func (s *Stream) shut() {
	s.once.Do(func() {
		s.Conn.Close()
		close(s.done)
	})
}

// Close implements [net.Conn]. It may be called more than once.
func (s *Stream) Close() error {
	s.shut()
	s.forget()
	if s.undoOf != nil {
		s.undoOf()
	}
	return nil
}

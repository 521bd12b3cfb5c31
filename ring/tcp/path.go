package tcp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/membership/first"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
)

// Finding a connection to a peer. Dial races up to three routes and takes the first that authenticates:
// a direct dial to all of the peer's addresses; a detour, which is a connection relayed by another
// member and starts after a delay; and a callback, in which a peer behind a NAT dials us.

// A Path describes the route by which a link was opened.
type Path struct {
	Addr   string // of the other end
	Detour bool   // the peer's own addresses were not used
	Via    string // the member through which a detour goes, if this end knows it
	Back   bool   // the accepting end has dialed, because it cannot be dialed

	rtt time.Duration
}

// Path returns the route by which the link was opened.
func (e *linkBase) Path() Path { return e.path }

// RTT implements [ring.Distant].
func (e *linkBase) RTT() time.Duration { return e.path.rtt }

// A peerConn is an authenticated connection to the peer, and its route.
type peerConn struct {
	*accept.Conn
	dialed bool // by this end
	path   Path
}

// headStart is how long a direct dial or a callback may take before a detour is tried as
// well: three round trips of the longest terrestrial lines.
const headStart = 600 * time.Millisecond

// neighbourStart replaces headStart if neither peer can be dialed: they reach each other
// directly only if they are behind the same NAT.
const neighbourStart = 100 * time.Millisecond

// detourPause is the time between two attempts at a detour.
const detourPause = 250 * time.Millisecond

var errNoWay = errors.New("the peer has no address to dial, and has not connected to this peer")

// A route is one attempt to connect to a peer.
type route = func(context.Context) (peerConn, error)

// reach races the direct dial, the detour and the callback, and returns the first connection.
func (t *Transport) reach(ctx context.Context, addrs []string, e ring.Edge) (peerConn, error) {
	others, ended := context.WithCancel(ctx) // ends the wait for a callback once our own attempts are over
	tried := make(chan struct{})
	outward := []route{func(ctx context.Context) (peerConn, error) {
		defer close(tried)
		return t.connect(ctx, addrs, e, false)
	}}
	if t.cfg.Detour != nil {
		outward = append(outward, func(ctx context.Context) (peerConn, error) {
			t.waitBeforeDetour(ctx, e.Peer, tried)
			for { // an address behind a firewall is silent for long, and a relay may be found meanwhile
				c, err := t.detour(ctx, e)
				if err == nil {
					return c, nil
				}
				select {
				case <-time.After(detourPause):
				case <-tried:
					return c, err
				}
			}
		})
	}
	return firstOf(ctx, func(ctx context.Context) (peerConn, error) {
		defer ended()
		return firstOf(ctx, outward...)
	}, func(context.Context) (peerConn, error) {
		return t.awaitCallback(others, e)
	})
}

// awaitCallback waits for the peer that accepts the link to connect to this one.
func (t *Transport) awaitCallback(ctx context.Context, e ring.Edge) (peerConn, error) {
	v, err := t.listener.AwaitCallback(ctx, e)
	if err != nil {
		return peerConn{}, errNoWay
	}
	return peerConn{v, false, Path{Addr: v.RemoteAddr().String(), Back: true}}, nil
}

// connect dials all addresses of the peer at once.
func (t *Transport) connect(ctx context.Context, addrs []string, e ring.Edge, back bool) (peerConn, error) {
	var all []route
	for _, addr := range addrs {
		all = append(all, func(ctx context.Context) (peerConn, error) {
			conn, err := t.cfg.dial(ctx, addr)
			if err != nil {
				return peerConn{}, fmt.Errorf("tcp: %w", err)
			}
			c, err := t.listener.Introduce(ctx, conn, addr, e, back)
			return peerConn{c, true, Path{Addr: addr, Back: back}}, err
		})
	}
	return firstOf(ctx, all...)
}

// dialEcho opens a connection that the peer echoes, by the route of another one as far as this end can take it.
func (t *Transport) dialEcho(ctx context.Context, like peerConn, e ring.Edge) (net.Conn, error) {
	e = accept.EchoEdge(e)
	if like.path.Detour && t.cfg.Detour != nil {
		return t.detour(ctx, e)
	}
	if like.dialed {
		return t.connect(ctx, []string{like.path.Addr}, e, false)
	}

	addrs, err := t.cfg.Resolve(e.Peer)
	if err != nil {
		return nil, err
	}
	// Of the peer's addresses, prefer the one from which it has dialed.
	from, _, _ := net.SplitHostPort(like.path.Addr)
	if i := slices.IndexFunc(addrs, func(addr string) bool { return strings.HasPrefix(addr, net.JoinHostPort(from, "")) }); i >= 0 {
		addrs = addrs[i : i+1]
	}
	return t.connect(ctx, addrs, e, false)
}

// firstOf tries all routes at once. If all fail, it returns the most informative error: a
// refusal before any other, and a timeout last.
func firstOf(ctx context.Context, ways ...route) (peerConn, error) {
	race := first.Race[peerConn]{Drop: func(a peerConn) { a.Close() }}
	a, errs := race.Run(ctx, ways...)
	if errs == nil {
		return a, nil
	}
	why := errNoWay
	for _, err := range errs {
		if _, refused := errors.AsType[*RefusedError](err); refused || why == errNoWay || accept.TimedOut(why) && err != errNoWay {
			why = err
		}
	}
	return peerConn{}, why
}

// waitBeforeDetour gives the other routes their head start. tried is closed when the direct dial
// has ended.
func (t *Transport) waitBeforeDetour(ctx context.Context, peer string, tried <-chan struct{}) {
	most := headStart
	switch {
	case !t.outwards(peer):
	case t.outwards(t.cfg.ID):
		most = neighbourStart
	default:
		tried = nil // the peer calls back
	}
	select {
	case <-tried:
	case <-ctx.Done():
	case <-time.After(most):
	}
}

// outwards reports whether a peer can only dial out, as behind a NAT.
func (t *Transport) outwards(peer string) bool { return t.cfg.Outwards != nil && t.cfg.Outwards(peer) }

// detour connects to the peer through Config.Detour, and authenticates.
func (t *Transport) detour(ctx context.Context, e ring.Edge) (peerConn, error) {
	if ctx.Err() != nil {
		return peerConn{}, context.Cause(ctx)
	}
	conn, via, err := t.cfg.Detour(ctx, e.Peer)
	if err != nil {
		return peerConn{}, err
	}
	back := false
	if w, ok := conn.(dialRoute); ok {
		_, back = w.Way()
	}
	conn = detoured{conn} // with or without a relay: the other end cannot verify which
	addr := conn.RemoteAddr().String()
	v, err := t.listener.Introduce(ctx, conn, addr, e, false)
	return peerConn{v, true, Path{Addr: addr, Detour: true, Via: via, Back: back}}, err
}

// relayedLinks is a listener that marks its connections as detoured.
type relayedLinks struct{ net.Listener }

func (d relayedLinks) Accept() (net.Conn, error) {
	c, err := d.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return detoured{c}, nil
}

// A detoured connection may pass through other hosts, so it never counts as local, whatever its
// address is.
type detoured struct{ net.Conn }

// CloseWrite ends the sending half in order, if the connection can.
func (d detoured) CloseWrite() error {
	if c, ok := d.Conn.(interface{ CloseWrite() error }); ok {
		return c.CloseWrite()
	}
	return errors.ErrUnsupported
}

// A dialRoute is a connection that reports its route: the member that relays it, and whether
// it is a callback.
type dialRoute interface {
	Way() (via string, back bool)
}

// socketOf returns the TCP connection that leads straight to the peer, or nil if conn is relayed or of another kind. Behind
// a firewall links use the port of gossip, whose streams add nothing to the bytes of their connections.
func socketOf(conn net.Conn) *net.TCPConn {
	type stream interface {
		dialRoute
		NetConn() net.Conn
	}
	if d, ok := conn.(detoured); ok {
		if _, ok := d.Conn.(stream); ok {
			conn = d.Conn
		}
	}

	for {
		s, ok := conn.(stream)
		if !ok {
			socket, _ := conn.(*net.TCPConn)
			return socket
		}
		if via, _ := s.Way(); via != "" {
			return nil
		}
		conn = s.NetConn()
	}
}

// pathOf returns the path of a connection that has come in.
func pathOf(c net.Conn) Path {
	p := Path{Addr: c.RemoteAddr().String()}
	d, detour := c.(detoured)
	p.Detour = detour
	if w, ok := d.Conn.(dialRoute); ok {
		p.Via, p.Back = w.Way()
		p.Detour = p.Via != ""
	}
	return p
}

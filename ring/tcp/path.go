package tcp

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/ringrun/ringrun/membership/first"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
)

// A Path is how a link came about: by a dial to one of the peer's addresses, by a dial of the
// accepting end, or by a detour through a relay. This file tries these ways.
type Path struct {
	Addr   string // of the other end
	Detour bool   // its addresses did not lead to it
	Via    string // the member through which a detour goes, if this end knows it
	Back   bool   // the end that accepts the link has dialed, since nobody gets in there

	rtt time.Duration
}

// Path returns how a link came about.
func (e *linkBase) Path() Path { return e.path }

// RTT implements [ring.Distant].
func (e *linkBase) RTT() time.Duration { return e.path.rtt }

// An arrival is a connection at whose other end is the peer.
type arrival struct {
	*accept.Conn
	dialed bool // by this end
	path   Path
}

// headStart is how long the addresses of a peer, or the peer itself, may take before a
// detour is tried as well: three round trips of the longest lines there are on land.
const headStart = 600 * time.Millisecond

// neighbourStart is that of two peers of which nobody can dial either: only if they are
// behind the same NAT do they reach each other.
const neighbourStart = 100 * time.Millisecond

var errNoWay = errors.New("the peer has no address, and has not called")

// A way leads to a peer, or does not.
type way = func(context.Context) (arrival, error)

// reach returns the first connection at whose other end is the peer: one to any of its
// addresses, a detour if they take long or fail, or one that the peer has opened because
// nobody gets in there.
func (t *Transport) reach(ctx context.Context, addrs []string, e ring.Edge) (arrival, error) {
	others, ended := context.WithCancel(ctx) // all ways but that of a peer that calls back
	tried := make(chan struct{})
	outward := []way{func(ctx context.Context) (arrival, error) {
		defer close(tried)
		return t.connect(ctx, addrs, e, false)
	}}
	if t.cfg.Detour != nil {
		outward = append(outward, func(ctx context.Context) (arrival, error) {
			t.waitForOthers(ctx, e.Peer, tried)
			return t.detour(ctx, e)
		})
	}
	return firstOf(ctx, func(ctx context.Context) (arrival, error) {
		defer ended()
		return firstOf(ctx, outward...)
	}, func(context.Context) (arrival, error) {
		v, err := t.listener.Returning(others, e)
		if err != nil {
			return arrival{}, errNoWay
		}
		return arrival{v, false, Path{Addr: v.RemoteAddr().String(), Back: true}}, nil
	})
}

// connect dials all addresses of the peer at once.
func (t *Transport) connect(ctx context.Context, addrs []string, e ring.Edge, back bool) (arrival, error) {
	var all []way
	for _, addr := range addrs {
		all = append(all, func(ctx context.Context) (arrival, error) {
			c, err := t.listener.Connect(ctx, "tcp", addr, e, back)
			return arrival{c, true, Path{Addr: addr, Back: back}}, err
		})
	}
	return firstOf(ctx, all...)
}

// firstOf tries all ways at once. When none leads to the peer, a refusal says more than any
// other error, and that there was no answer says least.
func firstOf(ctx context.Context, ways ...way) (arrival, error) {
	race := first.Race[arrival]{Drop: func(a arrival) { a.Close() }}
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
	return arrival{}, why
}

// waitForOthers returns when it is time for a detour. tried is closed when no address has
// answered.
func (t *Transport) waitForOthers(ctx context.Context, peer string, tried <-chan struct{}) {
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

func (t *Transport) outwards(peer string) bool { return t.cfg.Outwards != nil && t.cfg.Outwards(peer) }

// detour dials the peer through others.
func (t *Transport) detour(ctx context.Context, e ring.Edge) (arrival, error) {
	if ctx.Err() != nil {
		return arrival{}, context.Cause(ctx)
	}
	conn, via, err := t.cfg.Detour(ctx, e.Peer)
	if err != nil {
		return arrival{}, err
	}
	back := false
	if w, ok := conn.(dialRoute); ok {
		_, back = w.Way()
	}
	if via != "" {
		conn = detoured{conn}
	}
	addr := conn.RemoteAddr().String()
	v, err := t.listener.Introduce(ctx, conn, addr, e, false)
	return arrival{v, true, Path{Addr: addr, Detour: true, Via: via, Back: back}}, err
}

// relayedLinks accepts connections of which this end does not know where they come from.
type relayedLinks struct{ net.Listener }

func (d relayedLinks) Accept() (net.Conn, error) {
	c, err := d.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return detoured{c}, nil
}

// A detoured connection is none between two hosts: whatever its address says, others may
// carry it.
type detoured struct{ net.Conn }

// CloseWrite ends the sending half in order, if the connection can.
func (d detoured) CloseWrite() error {
	if c, ok := d.Conn.(interface{ CloseWrite() error }); ok {
		return c.CloseWrite()
	}
	return errors.ErrUnsupported
}

// A dialRoute is a connection that knows how it has come about: through a member, or dialed by the
// end that was wanted.
type dialRoute interface {
	Way() (via string, back bool)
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

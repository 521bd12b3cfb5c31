package relay

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/internal/hello"
)

// Relayed streams. To reach a peer behind a NAT, a dialer asks a relay, a member to which that peer
// keeps a connection. The relay has the peer dial back, and then copies bytes between the two
// connections under a rate limit:
//
//	dialer                relay                   peer that can only dial outwards
//	   | -- the address --> |  dial back, a token -----> |  over the kept connection
//	   | <-- one byte ----- | <------------- the token   |  over a new connection
//	   | <-- hello, proof … --- passed on as they are --> |
//
// The dialer may be the relay itself. A relay serves only dialers that have proved that they belong to the run, and
// the two ends authenticate each other as on any stream.

// streams is a relay's state for these streams.
type streams struct {
	slots chan struct{} // semaphore for MaxRelayed
	limit *limiter

	mu      sync.Mutex              // guards pending
	pending map[string]chan *Stream // requests to dial back, by token
}

func newStreams(rate int) *streams {
	return &streams{slots: make(chan struct{}, MaxRelayed), limit: &limiter{rate: float64(rate)}, pending: make(map[string]chan *Stream)}
}

// The request bytes that a dialer sends to a relay, and the relay's answers.
const (
	askStream  = 'r'
	askSilence = 's' // how long has it been silent? See detector.go

	relayed      = 0 // success: the following bytes come from the peer
	relayRefused = 1 // its host refuses connections to the port
	relayNone    = 2 // no route is known, or the peer does not answer
	relayFull    = 3

	tokenBytes   = 16
	helloTimeout = 5 * time.Second

	// MaxRelayed is how many streams a member relays at a time. Each takes up to two accepted streams.
	MaxRelayed = 256
)

// dialThrough asks a member for a stream to an address.
func (n *Network) dialThrough(ctx context.Context, member string, to netip.AddrPort, hops byte) (net.Conn, error) {
	at := n.addrOf(member)
	s, w, err := n.dialFirst(ctx, append(n.directRoutes(member, at), n.Tunnels.routes(at)...), hello.Relay)
	if err != nil {
		return nil, fmt.Errorf("through %s: %v", member, err) // %v: a refusal by the relay must not prove the target dead
	}
	if err = errIfOther(member, w.ID); err == nil {
		err = askRelay(ctx, s, to, hops)
	}
	if err != nil {
		s.Close()
		return nil, fmt.Errorf("through %s: %w", member, err)
	}
	return s, nil
}

// askRelay asks the member at the other end of c to relay c to an address.
func askRelay(ctx context.Context, c net.Conn, to netip.AddrPort, hops byte) error {
	answer, err := query(ctx, c, askStream, hops, to, 1)
	switch {
	case err != nil:
		return err
	case answer[0] == relayRefused:
		return syscall.ECONNREFUSED
	case answer[0] == relayFull:
		return errors.New("that member has reached its limit of relayed streams")
	case answer[0] != relayed:
		return ErrNoRoute
	}
	return nil
}

// query sends a relay a request about an address, and reads an answer of size bytes.
func query(ctx context.Context, c net.Conn, what, hops byte, about netip.AddrPort, size int) ([]byte, error) {
	answer := make([]byte, size)
	return answer, hello.Within(ctx, c, func() error {
		if _, err := c.Write(appendAddr([]byte{what, hops}, about)); err != nil {
			return err
		}
		_, err := io.ReadFull(c, answer)
		return err
	})
}

// serveRelay answers a query; for a stream request it relays until the stream ends.
func (n *Network) serveRelay(s *Stream) {
	ask := make([]byte, 2+addrBytes)
	if _, err := io.ReadFull(s, ask); err != nil {
		return
	}
	to, _ := cutAddr(ask[2:])
	if ask[0] == askSilence {
		s.Write(n.silenceAt(to).encode())
		return
	}
	select {
	case n.streams.slots <- struct{}{}:
		defer func() { <-n.streams.slots }()
	default:
		s.Write([]byte{relayFull})
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, helloTimeout)
	out, err := n.dialOnward(ctx, to, min(ask[1], maxHops))
	cancel()
	if err != nil {
		answer := byte(relayNone)
		if errors.Is(err, syscall.ECONNREFUSED) {
			answer = relayRefused
		}
		s.Write([]byte{answer})
		return
	}
	defer out.Close()
	if _, err := s.Write([]byte{relayed}); err == nil {
		s.SetDeadline(time.Time{})
		n.limiterFor(s, out).splice(n.ctx, s, out)
	}
}

// limiterFor returns the limit of a relayed stream. One that only goes round a broken link of this site needs none.
func (n *Network) limiterFor(in, out net.Conn) *limiter {
	site := siteOf(n.Listens.Addr())
	isNear := func(c net.Conn) bool { return site.Contains(AddrPort(c.RemoteAddr()).Addr()) }
	if n.RateIsForUplink && isNear(in) && isNear(out) {
		return new(limiter)
	}
	return n.streams.limit
}

// Relaying reports whether this peer relays any stream.
func (n *Network) Relaying() bool { return len(n.streams.slots) > 0 }

// dialOnward opens the connection from this relay to the target.
func (n *Network) dialOnward(ctx context.Context, to netip.AddrPort, hops byte) (net.Conn, error) {
	switch c := n.nextHop(to); {
	case c == nil:
	case c.mux != nil:
		return c.mux.open()
	case c.ours:
		return n.direct(ctx, c.remote.String())
	default:
		return n.streams.requestDialBack(ctx, c)
	}
	if id := n.routes.id(to); id != "" && !n.routes.relayed(to) {
		if own := slices.DeleteFunc(n.pool.list(), func(c *conn) bool { return !n.pool.relays(c) }); n.outwards.Load() && hops > 0 && len(own) > 0 {
			return n.dialThrough(ctx, own[0].id, to, hops-1) // a firewall may let in less from here than from there
		}
		return n.dialMember(ctx, id, to)
	}
	if relays := n.relaysOf(to); hops > 0 && len(relays) > 0 {
		return n.dialThrough(ctx, relays[0], to, hops-1)
	}
	return nil, ErrNoRoute
}

// dialMember connects to a dialable member. If its address could belong to another host, a probe
// first verifies who answers there.
func (n *Network) dialMember(ctx context.Context, id string, at netip.AddrPort) (net.Conn, error) {
	if _, _, natted := n.routes.about(id); natted || n.outwards.Load() {
		s, _, err := n.dialFirst(ctx, n.directRoutes(id, at), hello.Probe)
		if err != nil {
			return nil, err
		}
		s.Close()
		at = AddrPort(s.RemoteAddr())
	}
	return n.direct(ctx, at.String())
}

// requestDialBack asks the peer at the other end of a kept connection to dial this one.
func (r *streams) requestDialBack(ctx context.Context, c *conn) (net.Conn, error) {
	token := make([]byte, tokenBytes)
	rand.Read(token) // never fails
	answer := make(chan *Stream, 1)
	r.mu.Lock()
	r.pending[string(token)] = answer
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		delete(r.pending, string(token))
		r.mu.Unlock()
		select {
		case late := <-answer:
			late.Close()
		default:
		}
	}()
	if !c.put(frameDialBack, token) {
		return nil, ErrNoRoute
	}
	select {
	case s := <-answer:
		return s, nil
	case <-c.done:
		return nil, ErrNoRoute
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// dialBack dials a relay that has asked for it, and serves the connection as if the relay had
// dialed.
func (n *Network) dialBack(member net.Addr, token []byte) {
	n.running.Go(func() {
		ctx, cancel := context.WithTimeout(n.ctx, helloTimeout)
		defer cancel()
		s, _, err := n.dialFirst(ctx, []route{{at: member.String()}}, hello.Answer)
		if err != nil {
			n.Logger.Debug("gossip: cannot open the stream that a member requested", zap.Stringer("at", member), zap.Error(err))
			return
		}
		if _, err := s.Write(token); err != nil {
			s.Close()
			return
		}
		n.port.Serve(s)
	})
}

// acceptBack hands a stream to the requestDialBack whose token it begins with, and returns when it
// is closed.
func (r *streams) acceptBack(s *Stream) {
	token := make([]byte, tokenBytes)
	if _, err := io.ReadFull(s, token); err != nil {
		return
	}
	s.SetDeadline(time.Time{})
	r.mu.Lock()
	answer := r.pending[string(token)]
	delete(r.pending, string(token))
	if answer != nil {
		answer <- s // never blocks: the channel has room for one
	}
	r.mu.Unlock()
	if answer != nil {
		s.Wait()
	}
}

// A limiter is a rate limit that several streams share.
type limiter struct {
	rate float64 // bytes per second; 0: unlimited

	mu   sync.Mutex
	free time.Time // when all bytes reserved so far will have passed at that rate
}

// burst is for how long unused bandwidth is saved up.
const burst = 100 * time.Millisecond

// reserve accounts for n bytes, and returns how long to wait before sending them.
func (l *limiter) reserve(n int, now time.Time) time.Duration {
	if l.rate <= 0 {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if at := now.Add(-burst); l.free.Before(at) {
		l.free = at
	}
	l.free = l.free.Add(time.Duration(float64(n) / l.rate * float64(time.Second)))
	return max(l.free.Sub(now), 0)
}

// halfCloseTime is how long one direction may continue after the other was half-closed. It exceeds
// the second for which a ring link waits for the other end's last data.
const halfCloseTime = 2 * time.Second

// splice copies between two streams in both directions until they end, and closes both.
func (l *limiter) splice(ctx context.Context, a, b io.ReadWriteCloser) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	ended := make(chan bool, 2)
	for _, way := range [][2]io.ReadWriteCloser{{a, b}, {b, a}} {
		wg.Go(func() { ended <- l.copy(ctx, way[0], way[1]) == nil })
	}
	if inOrder := <-ended; inOrder {
		select {
		case <-ended:
		case <-time.After(halfCloseTime):
		case <-ctx.Done():
		}
	}
	cancel()
	a.Close()
	b.Close()
	wg.Wait()
}

// copy copies one direction. It returns nil after an EOF that it has forwarded as a half-close.
func (l *limiter) copy(ctx context.Context, to io.Writer, from io.Reader) error {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if n > 0 {
			if d := l.reserve(n, time.Now()); d > 0 && !sleep(ctx, d) {
				return context.Cause(ctx)
			}
			if _, err := to.Write(buf[:n]); err != nil {
				return err
			}
		}
		if c, ok := to.(interface{ CloseWrite() error }); ok && err == io.EOF {
			return c.CloseWrite()
		}
		if err != nil {
			return err
		}
	}
}

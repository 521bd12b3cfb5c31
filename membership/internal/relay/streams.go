package relay

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"go.uber.org/zap"
)

// streams is the state of a relay for streams to peers that cannot be dialed:
//
//	dialer                relay                   peer that can only dial outwards
//	   | -- the address --> |  dial back, a token -----> |  over the kept connection
//	   | <-- one byte ----- | <------------- the token   |  over a new connection
//	   | <-- hello, proof … --- passed on as they are --> |
//
// The dialer may be the relay itself.
type streams struct {
	slots chan struct{} // one for each that is passed on
	limit *limiter

	mu      sync.Mutex              // guards pending
	pending map[string]chan *Stream // requests to dial back, by token
}

func newStreams(rate int) *streams {
	return &streams{slots: make(chan struct{}, MaxRelayed), limit: &limiter{rate: float64(rate)}, pending: make(map[string]chan *Stream)}
}

// What a dialer asks a relay, and what the relay answers.
const (
	askStream  = 'r'
	askSilence = 's' // how long has it been silent? See detector.go

	relayed      = 0 // what follows is the peer's
	relayRefused = 1 // its host refuses connections to the port
	relayNone    = 2 // no way is known, or it does not answer
	relayFull    = 3

	tokenBytes   = 16
	helloTimeout = 5 * time.Second

	// MaxRelayed is how many streams a member passes on at a time. Each is up to two of its own.
	MaxRelayed = 256
)

// dialThrough asks a member for a stream to an address.
func (n *Network) dialThrough(ctx context.Context, member string, to netip.AddrPort, hops byte) (net.Conn, error) {
	s, w, err := n.dialFirst(ctx, n.directRoutes(member, n.addrOf(member)), hello.Relay)
	if err != nil {
		return nil, fmt.Errorf("through %s: %v", member, err) // its refusal is not that of the other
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

// askRelay asks the member at the other end of a connection to pass it on.
func askRelay(ctx context.Context, c net.Conn, to netip.AddrPort, hops byte) error {
	answer, err := query(ctx, c, askStream, hops, to, 1)
	switch {
	case err != nil:
		return err
	case answer[0] == relayRefused:
		return syscall.ECONNREFUSED
	case answer[0] == relayFull:
		return errors.New("that member passes on as many streams as it may")
	case answer[0] != relayed:
		return ErrNoRoute
	}
	return nil
}

// query asks a member something about an address, and returns its answer of so many bytes.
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

// serveRelay is the other end of query.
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
		n.streams.limit.join(n.ctx, s, out)
	}
}

// dialOnward opens the second half of a stream that this peer passes on.
func (n *Network) dialOnward(ctx context.Context, to netip.AddrPort, hops byte) (net.Conn, error) {
	if c := n.connTo(to); c != nil && !c.ours {
		return n.streams.requestDialBack(ctx, c)
	}
	if id := n.routes.id(to); id != "" && !n.routes.relayed(to) {
		return n.dialMember(ctx, id, to)
	}
	if relays := n.relaysOf(to); hops > 0 && len(relays) > 0 {
		return n.dialThrough(ctx, relays[0], to, hops-1)
	}
	return nil, ErrNoRoute
}

// dialMember connects to a member that can be dialed. Where its address may be that of another host
// as well, it is asked first who it is.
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
			n.Logger.Debug("gossip: no stream for a member that wants one", zap.Stringer("at", member), zap.Error(err))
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
		answer <- s // there is room for the one that there can be
	}
	r.mu.Unlock()
	if answer != nil {
		s.Wait()
	}
}

// A limiter bounds how many bytes go by in a second, however many streams share it.
type limiter struct {
	rate float64 // bytes a second; 0: as many as there are

	mu   sync.Mutex
	free time.Time // when all that was let through has gone by at that rate
}

// burst is for how long unused bandwidth is saved up.
const burst = 100 * time.Millisecond

// due takes room for n bytes, and returns how long they have to wait.
func (l *limiter) due(n int, now time.Time) time.Duration {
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

// halfCloseTime is how long one end may go on when the other has ended its half in order: links
// wait for a second for what the other end has still to say.
const halfCloseTime = 2 * time.Second

// join copies between two streams, both ways, until they end, and closes both.
func (l *limiter) join(ctx context.Context, a, b io.ReadWriteCloser) {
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

// copy copies one direction. It returns nil if that has ended in order, and the end was passed on.
func (l *limiter) copy(ctx context.Context, to io.Writer, from io.Reader) error {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if n > 0 {
			if d := l.due(n, time.Now()); d > 0 && !sleep(ctx, d) {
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

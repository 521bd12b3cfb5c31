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

// Where a peer cannot be dialed, a stream to it takes one of these ways:
//
//	who dials          member with a connection    peer that can only dial outwards
//	   |                    |  call, a token ----------> |
//	   |                    | <---- answer, the token    |  over a new connection
//	   | <-- hello, proof … --- passed on as they are --> |
//
// Who dials may be the member itself. Else it asks one, with the address that it wants, and
// hears in one byte what came of that.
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

// streams are those that this peer passes on, and those that it has called for.
type streams struct {
	slots chan struct{} // one for each that is passed on
	limit *limiter

	mu    sync.Mutex              // guards calls
	calls map[string]chan *Stream // by token
}

func newStreams(rate int) *streams {
	return &streams{slots: make(chan struct{}, MaxRelayed), limit: &limiter{rate: float64(rate)}, calls: make(map[string]chan *Stream)}
}

// dialThrough asks a member for a stream to an address.
func (n *Network) dialThrough(ctx context.Context, member string, to netip.AddrPort, hops byte) (net.Conn, error) {
	s, w, err := n.dialFirst(ctx, n.directly(member, n.addrOf(member)), hello.Relay)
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

// serveRelay answers what query asks.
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
	out, err := n.onwards(ctx, to, min(ask[1], maxHops))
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

// onwards opens the second half of a stream that this peer passes on, to a member.
func (n *Network) onwards(ctx context.Context, to netip.AddrPort, hops byte) (net.Conn, error) {
	if c := n.keptTo(to); c != nil && !c.ours {
		return n.streams.call(ctx, c)
	}
	if id := n.routes.id(to); id != "" && !n.routes.relayed(to) {
		return n.dialMember(ctx, id, to)
	}
	if hops > 0 {
		for _, at := range n.routes.through(to) {
			if member := n.routes.id(at); member != "" && member != n.Self.ID {
				return n.dialThrough(ctx, member, to, hops-1)
			}
		}
	}
	return nil, ErrNoRoute
}

// dialMember connects to a member that can be dialed. Where its address may be that of another host
// as well, it is asked first who it is.
func (n *Network) dialMember(ctx context.Context, id string, at netip.AddrPort) (net.Conn, error) {
	if _, _, natted := n.routes.about(id); natted || n.outwards.Load() {
		s, _, err := n.dialFirst(ctx, n.directly(id, at), hello.Probe)
		if err != nil {
			return nil, err
		}
		s.Close()
		at = AddrPort(s.RemoteAddr())
	}
	return n.direct(ctx, at.String())
}

// call asks the peer at the other end of a kept connection to dial this one.
func (r *streams) call(ctx context.Context, c *conn) (net.Conn, error) {
	token := make([]byte, tokenBytes)
	rand.Read(token) // never fails
	answer := make(chan *Stream, 1)
	r.mu.Lock()
	r.calls[string(token)] = answer
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		delete(r.calls, string(token))
		r.mu.Unlock()
		select {
		case late := <-answer:
			late.Close()
		default:
		}
	}()
	if !c.put(frameCall, token) {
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

// answer does what a call asks for: it dials the member, and serves what comes over that
// connection as if the member had dialed.
func (n *Network) answer(member net.Addr, token []byte) {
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

// answered takes up a connection that this peer has called for, until it is closed.
func (r *streams) answered(s *Stream) {
	token := make([]byte, tokenBytes)
	if _, err := io.ReadFull(s, token); err != nil {
		return
	}
	s.SetDeadline(time.Time{})
	r.mu.Lock()
	answer := r.calls[string(token)]
	delete(r.calls, string(token))
	if answer != nil {
		answer <- s // there is room for the one that there can be
	}
	r.mu.Unlock()
	if answer != nil {
		s.Wait()
	}
}

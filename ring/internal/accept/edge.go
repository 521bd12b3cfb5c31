package accept

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// Matching the two ends of a link. An edge (ring.Edge) names a link by its two peers, epoch (the view's number)
// and lane. One end, the dialer, calls Dial, which retries Connect with backoff. At the other end, the acceptor,
// the authenticated connection waits in the slot of its edge until Accept is called for that edge; it is
// refused once the acceptor has moved on to a newer epoch.
//
// If the acceptor cannot be dialed, as behind a NAT, it calls back: the acceptor calls Connect with back set,
// and the dialer waits in AwaitCallback.

// Accept passes authenticated connections for edge e to finish, the transport's part of the handshake, until
// one succeeds. One fails, for example, if its dialer has given up meanwhile. finish owns the connection,
// and its context ends after HandshakeTime.
func (l *Listener) Accept(ctx context.Context, e ring.Edge, finish func(context.Context, *Conn) error) error {
	ctx, end, err := l.begin(ctx, e, "accepts a link")
	if err != nil {
		return err
	}
	defer end()
	s, leave := l.slotOf(slotKey{e, false})
	defer leave()
	var last error
	for ctx.Err() == nil {
		select {
		case c := <-s.arrived:
			short, cancel := context.WithTimeout(ctx, HandshakeTime)
			last = finish(short, c)
			cancel()
			l.untrack(c.Conn)
			if last == nil {
				return nil
			}
		case <-ctx.Done():
		}
	}
	if last != nil {
		return fmt.Errorf("%s: accept %s: %w; last attempt: %w", l.cfg.Transport, e.Peer, context.Cause(ctx), last)
	}
	return fmt.Errorf("%s: accept %s: %w", l.cfg.Transport, e.Peer, context.Cause(ctx))
}

const (
	// HandshakeTime is how long a dialer may take to authenticate, and later to answer once it is accepted.
	// It is long because hundreds of peers may start on one host, and a dialer that times out
	// retries, which adds to the load.
	HandshakeTime = 10 * time.Second
	// ConnectTime limits the connect and the handshake of one attempt to dial.
	ConnectTime = 15 * time.Second

	firstWait = 10 * time.Millisecond // before the next attempt to dial; doubles
	maxWait   = 250 * time.Millisecond
)

// Dial calls attempt until it succeeds or ctx ends. Only a refusal
// is final, and errors.As finds it as a *RefusedError.
func (l *Listener) Dial(ctx context.Context, e ring.Edge, attempt func(context.Context) error) error {
	ctx, end, err := l.begin(ctx, e, "dials")
	if err != nil {
		return err
	}
	defer end()
	var last error
	for wait := firstWait; ctx.Err() == nil; wait = min(2*wait, maxWait) {
		err := attempt(ctx)
		if _, refused := errors.AsType[*RefusedError](err); err == nil || refused {
			return err
		}
		_, isStall := errors.AsType[stallError](err)
		if last == nil || isStall || (ctx.Err() == nil && !TimedOut(err)) { // a timeout does not replace an earlier error
			last = err
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
	if last == nil {
		last = errors.New("not tried")
	}
	return fmt.Errorf("%s: dial %s: %w; last attempt: %w", l.cfg.Transport, e.Peer, context.Cause(ctx), last)
}

// TimedOut reports whether err is a network timeout.
func TimedOut(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

// begin starts a Dial or an Accept, whose context also ends when the listener is closed. From now on
// dialers that want links of an older view are refused.
func (l *Listener) begin(ctx context.Context, e ring.Edge, does string) (_ context.Context, end func(), err error) {
	if e.Self != l.cfg.ID {
		return nil, nil, fmt.Errorf("%s: %q %s in the name of %q", l.cfg.Transport, l.cfg.ID, does, e.Self)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return nil, nil, context.Cause(l.ctx)
	}
	if e.Epoch > l.epoch {
		l.epoch = e.Epoch
		close(l.newer)
		l.newer = make(chan struct{})
	}
	ctx, cancel := context.WithCancelCause(ctx)
	l.running.Go(func() {
		select {
		case <-l.ctx.Done():
			cancel(context.Cause(l.ctx))
		case <-ctx.Done():
		}
	})
	return ctx, func() { cancel(nil) }, nil
}

// Connect connects to an address and runs the handshake. With back set, this end accepts the edge
// and is calling back; see AwaitCallback. The caller must limit ctx to ConnectTime.
func (l *Listener) Connect(ctx context.Context, network, addr string, e ring.Edge, back bool) (*Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", l.cfg.Transport, err)
	}
	return l.Introduce(ctx, conn, addr, e, back)
}

// Introduce is Connect on a connection that is open already.
func (l *Listener) Introduce(ctx context.Context, conn net.Conn, addr string, e ring.Edge, back bool) (c *Conn, err error) {
	err = Within(ctx, conn, func() (err error) {
		c, err = l.cfg.dialHandshake(conn, e, back)
		return err
	})
	if err != nil {
		conn.Close()
		return nil, l.Explain(err, addr)
	}
	return c, nil
}

// Explain adds the address to an error of the handshake.
func (l *Listener) Explain(err error, addr string) error {
	if r, ok := errors.AsType[*RefusedError](err); ok {
		return &RefusedError{Transport: l.cfg.Transport, Addr: addr, Reason: r.Reason}
	}
	return fmt.Errorf("%s: handshake with %s: %w", l.cfg.Transport, addr, err)
}

// AwaitCallback waits for the acceptor of an edge that we dial to connect to us instead. The caller owns
// the connection. A connection that is already waiting is returned even if ctx has ended.
func (l *Listener) AwaitCallback(ctx context.Context, e ring.Edge) (c *Conn, err error) {
	s, leave := l.slotOf(slotKey{e, true})
	defer leave()
	select {
	case c = <-s.arrived:
	default:
		select {
		case c = <-s.arrived:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	l.untrack(c.Conn)
	return c, nil
}

// A slot is where the dialers of an edge wait for it to be accepted.
type slot struct {
	arrived chan *Conn // no buffer: a connection has one owner at any time
	users   int
}

// A slotKey is an edge as this peer sees it, and whether the connection is a callback of the acceptor.
type slotKey struct {
	ring.Edge
	back bool
}

// slotOf returns the slot for key, which exists until all its users have called leave.
func (l *Listener) slotOf(key slotKey) (s *slot, leave func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s = l.slots[key]; s == nil {
		s = &slot{arrived: make(chan *Conn)}
		l.slots[key] = s
	}
	s.users++
	return s, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if s.users--; s.users == 0 {
			delete(l.slots, key)
		}
	}
}

// waitForAccept blocks until Accept or AwaitCallback takes c. It returns false if the epoch of the
// edge has passed or the listener is closed.
func (l *Listener) waitForAccept(key slotKey, c *Conn) bool {
	s, leave := l.slotOf(key)
	defer leave()
	for {
		l.mu.Lock()
		now, newer := l.epoch, l.newer
		l.mu.Unlock()
		if key.Epoch < now {
			c.SetDeadline(time.Now().Add(HandshakeTime))
			l.cfg.party().Refuse(c, fmt.Sprintf("epoch %d is over, this is epoch %d", key.Epoch, now))
			return false
		}
		select {
		case s.arrived <- c:
			return true
		case <-newer:
		case <-l.ctx.Done():
			return false
		}
	}
}

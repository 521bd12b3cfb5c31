// Package accept is the connection setup that the transports tcp and shm share. A dialer connects to
// a Listener, proves that it knows the run's secret, names an edge, and waits until this peer accepts
// that edge. An edge is only the name of a link (two peers, epoch, lane); the transport makes the link
// itself from the connection.
//
//	listener.go  the Listener, which owns connections until they become links
//	hello.go     the handshake
//	edge.go      Dial and Accept of an edge
package accept

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/strangers"
	"github.com/ringrun/ringrun/ring"
)

// A Listener accepts and authenticates the incoming connections of a transport.
type Listener struct {
	cfg     Config
	ln      net.Listener
	pending *strangers.Crowd // limits the connections that have not authenticated yet
	running sync.WaitGroup
	ctx     context.Context // ends with Close
	cancel  context.CancelCauseFunc

	mu    sync.Mutex         // guards the fields below; Close holds it while it cancels ctx
	open  map[io.Closer]bool // further listeners, and connections that are not links yet
	slots map[slotKey]*slot  // where dialers and acceptors meet
	epoch uint64             // number of the newest view that this peer has opened links in
	newer chan struct{}      // closed and replaced when epoch grows
}

// Config identifies the peer and the transport that a Listener serves.
type Config struct {
	Transport string // its name, used in errors and in the authentication
	Magic     string // the first seven bytes of the handshake
	ID        string // this peer
	Run       string // name of the run; peers of another run are refused
	Secret    []byte // shared by the peers of the run, at least 16 bytes

	// KeyFor, if set, returns the key of the handshake with a peer, or nil for Secret.
	KeyFor func(peer string) []byte
	// Privacy returns this end's setting for a connection to a peer; default: Never.
	Privacy func(conn net.Conn, peer string) Privacy
	// Refused, if set, gets a log line about refused connections, at most one a minute. It
	// must not block.
	Refused func(line string)
}

func (c *Config) privacy(conn net.Conn, peer string) Privacy {
	if c.Privacy == nil {
		return Never
	}
	return c.Privacy(conn, peer)
}

// Validate checks the settings that all transports have.
func (c *Config) Validate(frameBytes, lanes int) error {
	switch {
	case frameBytes < 0 || frameBytes > ring.MaxBody:
		return fmt.Errorf("%s: cannot use frames of %d bytes, expected 1 to %d", c.Transport, frameBytes, ring.MaxBody)
	case lanes < 0:
		return fmt.Errorf("%s: cannot use %d lanes: the number must not be negative", c.Transport, lanes)
	case c.ID == "" || len(c.ID) > MaxName:
		return fmt.Errorf("%s: ID %q has %d bytes, expected 1 to %d", c.Transport, c.ID, len(c.ID), MaxName)
	case len(c.Run) > MaxName:
		return fmt.Errorf("%s: the run name has %d bytes, expected at most %d", c.Transport, len(c.Run), MaxName)
	case len(c.Secret) < 16:
		return fmt.Errorf("%s: the secret has %d bytes, expected at least 16", c.Transport, len(c.Secret))
	}
	return nil
}

// pendingLimits bounds the connections that have not authenticated yet. There is room for all peers
// of a host, which come from one address, and for as many others.
var pendingLimits = strangers.Limits{Total: 1024, Source: 512}

// Listen takes over ln and accepts connections on it until Close.
func Listen(cfg Config, ln net.Listener) *Listener {
	l := &Listener{
		cfg:     cfg,
		ln:      ln,
		pending: strangers.New(pendingLimits, cfg.Refused),
		open:    map[io.Closer]bool{},
		slots:   map[slotKey]*slot{},
		newer:   make(chan struct{}),
	}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	l.running.Go(func() { l.listen(ln) })
	return l
}

// Serve takes over another listener and accepts connections on it as well.
func (l *Listener) Serve(ln net.Listener) {
	if l.track(ln) {
		l.Background(func() { l.listen(ln) })
	}
}

// Addr returns the address of the listener.
func (l *Listener) Addr() string { return l.ln.Addr().String() }

// Close ends the listener and all pending calls, and waits for what runs in the
// background.
func (l *Listener) Close() error {
	l.mu.Lock()
	first := l.ctx.Err() == nil
	l.cancel(fmt.Errorf("%s: transport of %s: %w", l.cfg.Transport, l.cfg.ID, net.ErrClosed))
	for c := range l.open {
		c.Close()
	}
	clear(l.open)
	l.mu.Unlock()
	err := l.ln.Close()
	l.running.Wait()
	l.pending.Close()
	if !first {
		return nil
	}
	return err
}

// listen is the accept loop. Each connection authenticates in a goroutine of its own.
func (l *Listener) listen(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // possibly temporary, such as too many open files
			select {
			case <-time.After(100 * time.Millisecond):
			case <-l.ctx.Done():
				return
			}
			continue
		}
		if !l.track(conn) {
			return
		}
		admission := l.pending.Enter(conn)
		l.running.Go(func() {
			key, c, err := l.cfg.acceptHandshake(conn)
			admission.Leave(handshake.Blame(err))
			switch {
			case err != nil:
			case key.Lane == echoLane:
				serveEcho(conn)
			case l.waitForAccept(key, c):
				return
			}
			l.untrack(conn)
			conn.Close()
		})
	}
}

// track registers a connection or a listener for Close to close, until untrack is called. If the
// Listener is closed already, track closes conn and returns false.
func (l *Listener) track(conn io.Closer) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		conn.Close()
		return false
	}
	l.open[conn] = true
	return true
}

func (l *Listener) untrack(conn io.Closer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, conn)
}

// Background runs f and makes Close wait for it; it returns false when the
// listener is closed.
func (l *Listener) Background(f func()) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return false
	}
	l.running.Go(f)
	return true
}

// Within runs talk, and makes its I/O on conn fail when ctx ends.
func Within(ctx context.Context, conn net.Conn, talk func() error) error {
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	err := talk()
	if good := stop() && conn.SetDeadline(time.Time{}) == nil; !good && err == nil {
		err = context.Cause(ctx)
	}
	return err
}

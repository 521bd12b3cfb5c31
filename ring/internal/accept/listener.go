// Package accept is what the transports tcp and shm have in common: a listener at which dialers
// prove that they are peers of the run, say which link they want, and wait until this peer accepts
// that link. What follows is the transport's own.
//
//	listener.go  the Listener, and its connections until they are links
//	hello.go     what the two ends say to each other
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

// A Listener answers those who connect to a transport.
type Listener struct {
	cfg     Config
	ln      net.Listener
	crowd   *strangers.Crowd
	running sync.WaitGroup
	ctx     context.Context // ends with Close
	cancel  context.CancelCauseFunc

	mu    sync.Mutex         // guards the fields below, and is held while ctx is ended
	open  map[io.Closer]bool // further listeners, and connections that are not links yet
	slots map[slotKey]*slot  // where dialers and acceptors meet
	epoch uint64             // number of the newest view that this peer has opened links in
	newer chan struct{}      // closed and replaced when epoch grows
}

// Config says for which peer a Listener is.
type Config struct {
	Transport string // its name, in errors and in proofs
	Magic     string // how the handshake begins, seven bytes
	ID        string // this peer
	Run       string // name of the run; peers of another run are refused
	Secret    []byte // shared by the peers of the run, at least 16 bytes

	// Privacy says whether a connection should be encrypted; default: none is.
	Privacy func(net.Conn) Privacy
	// Refused, if set, gets a line about who was refused, at most one a minute. It
	// must not block.
	Refused func(line string)
}

func (c *Config) privacy(conn net.Conn) Privacy {
	if c.Privacy == nil {
		return Never
	}
	return c.Privacy(conn)
}

// Validate checks the settings that all transports have.
func (c *Config) Validate(frameBytes, lanes int) error {
	switch {
	case frameBytes < 0 || frameBytes > ring.MaxBody:
		return fmt.Errorf("%s: frames of %d bytes, want 1 to %d", c.Transport, frameBytes, ring.MaxBody)
	case lanes < 0:
		return fmt.Errorf("%s: %d lanes", c.Transport, lanes)
	case c.ID == "" || len(c.ID) > MaxName:
		return fmt.Errorf("%s: ID %q of %d bytes, want 1 to %d", c.Transport, c.ID, len(c.ID), MaxName)
	case len(c.Run) > MaxName:
		return fmt.Errorf("%s: run name of %d bytes, at most %d", c.Transport, len(c.Run), MaxName)
	case len(c.Secret) < 16:
		return fmt.Errorf("%s: secret of %d bytes, want at least 16", c.Transport, len(c.Secret))
	}
	return nil
}

// crowded bounds the connections that have not authenticated yet. There is room for all peers of a
// host, which come from one address, and for as many others.
var crowded = strangers.Limits{Total: 1024, Source: 512}

// Listen starts to answer at a listener, which it takes over. Close ends that.
func Listen(cfg Config, ln net.Listener) *Listener {
	l := &Listener{
		cfg:   cfg,
		ln:    ln,
		crowd: strangers.New(crowded, cfg.Refused),
		open:  map[io.Closer]bool{},
		slots: map[slotKey]*slot{},
		newer: make(chan struct{}),
	}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	l.running.Go(func() { l.listen(ln) })
	return l
}

// Serve answers at another listener as well, and takes it over.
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
	l.crowd.Close()
	if !first {
		return nil
	}
	return err
}

// listen answers everybody who connects.
func (l *Listener) listen(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // too many open files, say: it may pass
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
		stranger := l.crowd.Enter(conn)
		l.running.Go(func() {
			key, c, err := l.cfg.greet(conn)
			stranger.Leave(handshake.Blame(err))
			if err != nil || !l.wait(key, c) {
				l.untrack(conn)
				conn.Close()
			}
		})
	}
}

// track makes Close close a connection or a listener, until untrack is called. After Close it
// closes that itself, and returns false.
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

// Within lets talk use conn, whose I/O fails when ctx ends.
func Within(ctx context.Context, conn net.Conn, talk func() error) error {
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	err := talk()
	if good := stop() && conn.SetDeadline(time.Time{}) == nil; !good && err == nil {
		err = context.Cause(ctx)
	}
	return err
}

package tcp

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
)

// Helpers with which a test plays the peer p1 towards a real transport, p0, from the start of TLS on.

// An opening is one of the ways in which p0 gets a connection to p1.
type opening struct {
	name string
	// connects is set if p0 opens the TCP connection.
	connects   bool
	isCallback bool
	edge       ring.Edge
	// open is the part of p0. addr is the address of p1.
	open func(ctx context.Context, p0 *Transport, addr string) (ring.Link, error)
}

var linkEdge = ring.Edge{Self: "p0", Peer: "p1", Epoch: 1}

// linkOpenings are the openings of a link's first connection.
var linkOpenings = []opening{
	{name: "dials", connects: true, edge: linkEdge, open: func(ctx context.Context, p0 *Transport, _ string) (ring.Link, error) {
		return p0.Dial(ctx, linkEdge)
	}},
	{name: "accepts", edge: linkEdge, open: func(ctx context.Context, p0 *Transport, _ string) (ring.Link, error) {
		return p0.Accept(ctx, linkEdge)
	}},
}

// A meeting is a connection between p0 and the test.
type meeting struct {
	// conn is the end of the test.
	conn   *accept.Conn
	cancel context.CancelFunc

	// done is closed when link and err have the results of p0.
	done chan struct{}
	link ring.Link
	err  error
}

// meet runs an opening up to the start of TLS, or until p0 hangs up. privacy is the setting of p1.
func meet(t *testing.T, o opening, p0 *Transport, privacy accept.Privacy) *meeting {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cfg := accept.Config{Transport: "tcp", Magic: "ringrun", ID: "p1", Run: p0.cfg.Run, Secret: p0.cfg.Secret}
	cfg.Privacy = func(net.Conn, string) accept.Privacy { return privacy }
	p1 := accept.Listen(cfg, ln)
	t.Cleanup(func() { p1.Close() })
	p0.cfg.Resolve = func(string) ([]string, error) { return []string{p1.Addr()}, nil }

	const patience = 30 * time.Second
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	m := &meeting{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(m.done)
		m.link, m.err = o.open(ctx, p0, p1.Addr())
	}()
	t.Cleanup(func() {
		cancel()
		if <-m.done; m.err == nil {
			m.link.Close()
		}
	})

	if m.conn, err = o.answer(ctx, p1, p0.Addr()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.conn.Close() })

	// This fails if p0 has hung up, which its own result shows.
	noEcho := func(context.Context) (net.Conn, error) { return nil, net.ErrClosed }
	_ = accept.AgreeOverNetwork(ctx, m.conn, !o.connects, noEcho)
	m.conn.SetDeadline(time.Now().Add(patience))
	return m
}

// answer is the part of p1 in the handshake. addr is the address of p0.
func (o opening) answer(ctx context.Context, p1 *accept.Listener, addr string) (conn *accept.Conn, err error) {
	e := o.edge
	e.Self, e.Peer = e.Peer, e.Self
	switch {
	case !o.connects:
		return p1.Connect(ctx, "tcp", addr, e, o.isCallback)
	case o.isCallback:
		return p1.AwaitCallback(ctx, e)
	}

	err = p1.Accept(ctx, e, func(_ context.Context, c *accept.Conn) error {
		conn = c
		return nil
	})
	return conn, err
}

// outcome returns nil if p0 has made a link of the connection, and otherwise its error.
func (m *meeting) outcome() error {
	// After a refusal p0 would dial again, or wait for a better connection.
	go func() {
		io.Copy(io.Discard, m.conn)
		m.cancel()
	}()
	<-m.done
	return m.err
}

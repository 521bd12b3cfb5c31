package tcp

import (
	"context"
	"errors"
	"net"
	"runtime"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
	"github.com/ringrun/ringrun/ring/tcp/internal/bundle"
)

// Further connections of a link. Package bundle decides when there are any, and divides the frames among them. This file
// opens them: by the route of the link's first connection, and so at the same port, each with its own handshakes and keys.

// A bundledLink is a link that can have further connections.
type bundledLink struct {
	*bundle.Link
	first ring.Link
	path  Path
	peer  string
	owner *Transport
}

// Close closes all connections.
func (l *bundledLink) Close() error {
	l.owner.bundles.Delete(l)
	return l.Link.Close()
}

// Path returns the route by which the link was opened.
func (l *bundledLink) Path() Path { return l.path }

// RTT implements [ring.Distant].
func (l *bundledLink) RTT() time.Duration { return l.path.rtt }

// busyProcessors is how many processors a link keeps busy without further goroutines: one sends, and one receives.
const busyProcessors = 2

// bundled lets a link have further connections, if it is of a kind that can. origin is the connection that it was made
// of, and dialer is set at the end that has called Dial.
func (t *Transport) bundled(first ring.Link, origin peerConn, e ring.Edge, dialer bool) ring.Link {
	conn, ok := first.(bundle.Conn)
	if !ok {
		return first
	}

	path := first.(interface{ Path() Path }).Path()
	cfg := bundle.Config{
		Connect: func(ctx context.Context, number int) (bundle.Conn, error) {
			defer furtherFiles.opened()
			return t.connectFurther(ctx, origin, accept.Further(e, number), dialer)
		},
		Reserve:     furtherFiles.reserve,
		Dialer:      dialer,
		Connections: t.cfg.Connections,
		RTT:         path.rtt,
		Parallel:    runtime.GOMAXPROCS(0) > busyProcessors,
	}
	if remote, ok := origin.RemoteAddr().(*net.TCPAddr); ok && dialer && !onThisHost(remote.IP) {
		memory, _ := t.searches.LoadOrStore(remote.IP.String(), new(bundle.Memory))
		cfg.Memory = memory.(*bundle.Memory)
	} else {
		cfg.Connections = max(cfg.Connections, 1) // nothing limits a flow within a host
	}
	l := &bundledLink{Link: bundle.New(conn, cfg), first: first, path: path, peer: e.Peer, owner: t}
	t.bundles.Store(l, nil)
	return l
}

// Connections returns the peers to which an open link sends over several connections, with their number.
func (t *Transport) Connections() map[string]int {
	counts := map[string]int{}
	for key := range t.bundles.Range {
		l := key.(*bundledLink)
		if count := l.Connections(); count > max(counts[l.peer], 1) {
			counts[l.peer] = count
		}
	}
	return counts
}

var (
	errNotDirect       = errors.New("a further connection has taken a route through another peer")
	errOtherEncryption = errors.New("a further connection must be encrypted if and only if the first connection of its link is")
)

// connectFurther opens one further connection.
func (t *Transport) connectFurther(ctx context.Context, origin peerConn, e ring.Edge, dialer bool) (bundle.Conn, error) {
	var link ring.Link
	var err error
	if dialer || origin.dialed {
		link, err = t.retrace(ctx, origin, e, dialer)
	} else {
		link, err = t.acceptFurther(ctx, origin, e)
	}
	if err != nil {
		return nil, err
	}

	conn, ok := link.(bundle.Conn)
	if !ok {
		link.Close()
		return nil, errNotDirect
	}
	return conn, nil
}

// retrace repeats the steps by which Dial or callBack has found a link's first connection.
func (t *Transport) retrace(ctx context.Context, origin peerConn, e ring.Edge, dialer bool) (ring.Link, error) {
	short, cancel := context.WithTimeout(ctx, accept.ConnectTime)
	defer cancel()

	var c peerConn
	var err error
	switch {
	case !origin.dialed:
		// The other end calls back when it has read the request, which may wait behind much data.
		c, err = t.awaitCallback(ctx, e)
	case origin.path.Detour:
		c, err = t.detour(short, e)
	default:
		c, err = t.connect(short, []string{origin.path.Addr}, e, !dialer)
	}
	if err != nil {
		return nil, err
	}
	return t.completeFurther(ctx, origin, c, e)
}

// acceptFurther waits for the peer to dial a further connection. It goes on waiting after one that it has refused.
func (t *Transport) acceptFurther(ctx context.Context, origin peerConn, e ring.Edge) (link ring.Link, err error) {
	err = t.listener.Accept(ctx, e, func(ctx context.Context, c *accept.Conn) (err error) {
		accepted := peerConn{Conn: c, path: pathOf(c.Conn)}
		link, err = t.completeFurther(ctx, origin, accepted, e)
		return err
	})
	return link, err
}

// completeFurther is complete for a further connection, which must be encrypted as its link is.
//
// Each connection negotiates its own encryption, and Config.Verify sees only encrypted ones. Without this rule, a process
// on this host that has the run's secret could attach a connection in the clear to the encrypted link of another peer.
func (t *Transport) completeFurther(ctx context.Context, origin, c peerConn, e ring.Edge) (ring.Link, error) {
	if c.Encrypted != origin.Encrypted {
		c.Close()
		return nil, errOtherEncryption
	}
	return t.complete(ctx, c, e)
}

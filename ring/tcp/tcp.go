// Package tcp opens the links of a ring over TCP.
//
// This package serves ringrun itself, and programs that open a ring themselves.
//
// Each peer listens on one port as long as it lives. Whoever connects must
// prove that it knows the secret of the run before anything else is read from
// it, and learns why if it is refused.
//
// path.go finds a connection to a peer, and tls.go agrees on its keys. frames.go has the format of frames on
// the connection, which link.go and raw_linux.go read and write. further.go gives a link more
// connections.
package tcp

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
	"github.com/ringrun/ringrun/ring/tcp/internal/bundle"
)

// Transport opens links over TCP.
type Transport struct {
	cfg        Config
	plain      bool          // use the portable link even where a rawLink is possible
	linger     time.Duration // how long a closed rawLink waits for the other end to close
	keyRecords uint64        // how many records a key seals
	listener   *accept.Listener
	bundles    sync.Map // has the open *bundledLinks as keys
	searches   sync.Map // a *bundle.Memory for each address of another host
}

// Listen binds the port and accepts connections on it until Close.
func Listen(cfg Config) (*Transport, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	ln, err := cfg.listen()
	if err != nil {
		return nil, fmt.Errorf("tcp: bind %s: %w", cfg.Bind, err)
	}
	return &Transport{cfg: cfg, linger: lingerTime, keyRecords: keyRecords, listener: accept.Listen(cfg.accept(), ln)}, nil
}

// Config describes one peer's transport.
type Config struct {
	ID         string                              // this peer
	Run        string                              // name of the run; peers of another run are refused
	Secret     []byte                              // shared by the peers of the run, at least 16 bytes
	Bind       string                              // host:port to listen on; default 127.0.0.1:0
	Resolve    func(peer string) ([]string, error) // the addresses of a peer; all are tried at once
	FrameBytes int                                 // default 512 KiB
	Lanes      int                                 // Limits().Lanes, each with links of its own; default 1. See also Connections
	// Connections is the number of TCP connections among which a link that this peer dials divides its large frames, at
	// most 64. By default it tries which number is fastest, and uses one within a host. A link that another peer relays
	// has one connection, and so has a link with an end on a system other than Linux.
	Connections int
	// Detour connects to a peer that cannot be dialed directly, and returns the member that relays
	// the connection. The other end passes its listener for these to Serve. Default: none.
	Detour func(ctx context.Context, peer string) (conn net.Conn, via string, err error)
	// Outwards reports whether a peer, possibly this one, can only dial out, as behind a NAT. Such
	// a peer also dials the peers whose links it accepts. Default: all can be dialed.
	Outwards func(peer string) bool
	TLS      *tls.Config // for both ends, with certificates that both check; default: nothing is encrypted
	Privacy  Privacy     // with TLS: which links are encrypted
	// Foreign returns nil for a peer that knows Secret. For any other it returns the key of their handshake, which
	// others may know too; so these links are always encrypted, and need TLS and Verify. Default: all know Secret.
	Foreign func(peer string) (key []byte)
	// Verify, if set, refuses an encrypted link unless the certificate that TLS has accepted is that of the peer.
	Verify  func(peer string, c *x509.Certificate) error
	Refused func(line string) // gets a log line about refused connections, at most one a minute; optional

	// Sockets, if set, replaces the network of this machine, like the field of membership.Config. It is for tests in
	// virtual time.
	Sockets interface {
		Listen(addr string) (net.Listener, net.PacketConn, error)
		Dial(ctx context.Context, addr string) (net.Conn, error)
	}
}

func (c *Config) listen() (net.Listener, error) {
	if c.Sockets == nil {
		return net.Listen("tcp", c.Bind)
	}
	ln, _, err := c.Sockets.Listen(c.Bind)
	return ln, err
}

func (c *Config) dial(ctx context.Context, addr string) (net.Conn, error) {
	if c.Sockets == nil {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	return c.Sockets.Dial(ctx, addr)
}

func (c *Config) validate() error {
	c.Bind = cmp.Or(c.Bind, "127.0.0.1:0")
	c.FrameBytes = cmp.Or(c.FrameBytes, 512<<10)
	c.Lanes = cmp.Or(c.Lanes, 1)
	host := c.accept()
	switch {
	case c.Resolve == nil:
		return errors.New("tcp: Config.Resolve is not set, so the transport cannot resolve peers to addresses")
	case c.Privacy < BetweenHosts || c.Privacy > OnRequest:
		return fmt.Errorf("tcp: privacy %d is not a valid value of Config.Privacy", c.Privacy)
	case c.Connections < 0 || c.Connections > bundle.MaxConnections:
		return fmt.Errorf("tcp: cannot use %d connections for a link, expected 1 to %d", c.Connections, bundle.MaxConnections)
	case c.Foreign != nil && (c.TLS == nil || c.Verify == nil):
		return errors.New("tcp: Config.Foreign needs Config.TLS and Config.Verify")
	}
	return host.Validate(c.FrameBytes, c.Lanes)
}

func (c *Config) accept() accept.Config {
	return accept.Config{Transport: "tcp", Magic: "ringrun", ID: c.ID, Run: c.Run, Secret: c.Secret, KeyFor: c.Foreign, Privacy: c.privacy, Refused: c.Refused}
}

// A RefusedError reports why the peer at the other end refused a link.
type RefusedError = accept.RefusedError

// Addr returns the bound address.
func (t *Transport) Addr() string { return t.listener.Addr() }

// Serve takes over a listener of relayed connections, and accepts links on it; see Config.Detour.
func (t *Transport) Serve(ln net.Listener) { t.listener.Serve(relayedLinks{ln}) }

// Limits implements ring.Transport.
func (t *Transport) Limits() ring.Limits {
	return ring.Limits{FrameBytes: t.cfg.FrameBytes, Lanes: t.cfg.Lanes, Short: true}
}

// Close releases the port and ends all pending calls. Links that were closed
// before get up to a second to deliver their last frames.
func (t *Transport) Close() error { return t.listener.Close() }

var past = time.Unix(1, 0)

// Accept implements ring.Transport.
func (t *Transport) Accept(ctx context.Context, e ring.Edge) (link ring.Link, err error) {
	if t.outwards(t.cfg.ID) { // accept and call back at once; the other end chooses
		return ring.FirstOf(ctx, e, t.acceptInward, t.callBack)
	}
	return t.acceptInward(ctx, e)
}

// acceptInward waits for the peer to dial.
func (t *Transport) acceptInward(ctx context.Context, e ring.Edge) (link ring.Link, err error) {
	var origin peerConn
	err = t.listener.Accept(ctx, e, func(ctx context.Context, c *accept.Conn) (err error) {
		origin = peerConn{Conn: c, path: pathOf(c.Conn)}
		link, err = t.complete(ctx, origin, e)
		return err
	})
	if err != nil {
		return nil, err
	}
	return t.bundled(link, origin, e, false), nil
}

// callBack dials the peer whose link this end accepts.
func (t *Transport) callBack(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return t.dial(ctx, e, false, func(ctx context.Context, addrs []string, e ring.Edge) (peerConn, error) {
		return t.connect(ctx, addrs, e, true)
	})
}

// Dial implements ring.Transport. It tries again until ctx ends; only a refusal
// is final, and errors.As finds it as a *RefusedError.
func (t *Transport) Dial(ctx context.Context, e ring.Edge) (link ring.Link, err error) {
	return t.dial(ctx, e, true, t.reach)
}

// dial calls reach with the peer's addresses, and retries until a connection becomes a link. dialer is false
// in a callback.
func (t *Transport) dial(ctx context.Context, e ring.Edge, dialer bool, reach func(context.Context, []string, ring.Edge) (peerConn, error)) (link ring.Link, err error) {
	err = t.listener.Dial(ctx, e, func(ctx context.Context) error {
		addrs, err := t.cfg.Resolve(e.Peer)
		if err != nil {
			return fmt.Errorf("tcp: resolve %s: %w", e.Peer, err)
		}
		short, cancel := context.WithTimeout(ctx, accept.ConnectTime)
		defer cancel()
		a, err := reach(short, addrs, e)
		if err != nil {
			return err
		}
		if link, err = t.complete(ctx, a, e); err != nil {
			return t.listener.Explain(err, a.RemoteAddr().String())
		}
		link = t.bundled(link, a, e, dialer)
		return nil
	})
	return link, err
}

// complete makes a link of an authenticated connection: the ends confirm that they still want it,
// and start TLS if they have agreed to.
func (t *Transport) complete(ctx context.Context, a peerConn, e ring.Edge) (ring.Link, error) {
	var k linkKeys
	v := a.Conn
	err := accept.AgreeOverNetwork(ctx, v, a.dialed, func(ctx context.Context) (net.Conn, error) { return t.dialEcho(ctx, a, e) })
	if err == nil && v.Encrypted {
		err = accept.Within(ctx, v, func() (err error) {
			k, err = t.agreeOnKeys(ctx, a, e)
			return err
		})
	}
	if err != nil {
		v.Close()
		return nil, err
	}
	if !isLocal(v.Conn) { // a slow handshake on one host reflects load, not distance
		a.path.rtt = v.RTT
	}
	return t.newLink(v.Conn, k, e, a.path), nil
}

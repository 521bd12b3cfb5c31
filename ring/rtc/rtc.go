// Package rtc carries the links of a ring over WebRTC, for peers
// that cannot reach each other by TCP: behind NATs, with STUN and TURN.
//
// This package serves ringrun itself, and programs that open a ring themselves.
//
// New makes the transport of a peer. Every link is a PeerConnection of its own,
// with its own congestion control; several lanes are several connections between
// the same two peers. A link runs its own reliable stream over SRTP. It uses no data
// channel, because pion's SCTP halves its rate at every loss, and so cannot fill a
// long line that loses packets.
//
// A link ends with Close at either end, or with Bury. After 30 s without an answer it
// stops sending data, and fails if the Signaler still reaches the peer, so that a new
// link can be opened. Otherwise it waits until the path works again; through a TURN
// server that succeeds only while the server keeps the allocation.
//
// Offers and answers travel through a Signaler, which must be authentic: the
// descriptions hold the fingerprints of the certificates, and a link opens only
// if DTLS presents the certificate that the description announced.
//
//	dial.go          Dial and Accept: offers and answers
//	message.go       their format, and the goroutines that send and receive them
//	conn.go          the wrapper around pion, the WebRTC library
//	sockets.go       the addresses and sockets that pion gets
//	servers.go       STUN and TURN servers
//	track.go         packets over SRTP
//	keys.go          their keys, which are renewed
//	internal/stream  bytes over packets: retransmission, flow and congestion control
//	link.go          frames over that stream
//	consent.go       a link that gets no answer
package rtc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/pion/transport/v2"
	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// A Transport opens links over WebRTC. It implements ring.Transport.
type Transport struct {
	cfg    Config
	inbox  *signalInbox
	notes  chan note          // messages for sendNotes, from callers that must not block
	cancel context.CancelFunc // ends the loops
	loops  sync.WaitGroup     // receive, sendNotes and watchServer
	calls  sync.WaitGroup     // Dial and Accept
	probes []*serverProbe     // one for each URL in cfg.Servers

	// Tests change these.
	linger, silence time.Duration
	keyPackets      uint64
	wrapSocket      func(transport.UDPConn) transport.UDPConn // nil: sockets are used as they are

	mu      sync.Mutex
	open    lifetime                   // ends with Close, or when the Signaler fails
	peers   map[string]lifetime        // each ends with Bury
	closing map[chan struct{}]struct{} // one channel for each connection that is being closed; closed when done
}

// A Signaler carries small messages between peers before there is a link.
type Signaler interface {
	// Send delivers data to a peer. It may lose data only if it returns an error.
	Send(ctx context.Context, to string, data []byte) error
	// Receive waits for the next message to this peer. from must be authenticated.
	Receive(ctx context.Context) (from string, data []byte, err error)
}

// Config configures a Transport.
type Config struct {
	ID     string   // this peer; required
	Signal Signaler // the transport consumes all its messages; required

	// Servers are the STUN and TURN servers to ask. Without any, peers must
	// reach each other's own addresses. Logger warns of each that does not work.
	Servers []Server
	// Find returns the addresses of further STUN servers. It is called for each new
	// connection. Default: there are none.
	Find func() []string
	// Gather is how long to wait for the answers of the servers before an
	// offer or answer is sent without them. Default: 1 s.
	Gather time.Duration
	// Local returns the address of this host that the peer is bound to. It is called for each
	// new connection, which then uses only that address and those of the other IP family on the
	// same interface, also towards STUN and TURN servers. A loopback address means loopback only,
	// whatever Loopback says. Default, and for an invalid or unspecified address: all addresses.
	Local func() netip.Addr
	// Loopback offers loopback addresses too, for peers on one machine.
	Loopback bool
	// RelayOnly offers nothing but addresses on TURN servers.
	RelayOnly bool

	Lanes  int         // Limits().Lanes; default 1
	Logger *zap.Logger // default: none
}

// frameBytes is the largest body worth sending. A peer passes a segment on only when it has all of it,
// so on a slow line larger frames delay the ring.
const frameBytes = 64 << 10

func (c Config) validate() (Config, error) {
	if c.ID == "" || len(c.ID) > maxID {
		return c, fmt.Errorf("rtc: the ID has %d bytes, expected 1 to %d", len(c.ID), maxID)
	}
	if c.Signal == nil {
		return c, errors.New("rtc: no Signaler is configured")
	}
	if c.Lanes < 0 || c.Lanes > maxLanes {
		return c, fmt.Errorf("rtc: cannot use %d lanes, expected 1 to %d", c.Lanes, maxLanes)
	}
	c.Lanes = cmp.Or(c.Lanes, 1)
	if c.Gather <= 0 {
		c.Gather = time.Second
	}
	if c.Logger == nil {
		c.Logger = zap.NewNop()
	}
	return c, nil
}

// A lifetime is a context, and the function that ends it.
type lifetime struct {
	context.Context
	end context.CancelCauseFunc
}

func newLifetime() lifetime {
	ctx, end := context.WithCancelCause(context.Background())
	return lifetime{ctx, end}
}

// New returns the transport of peer cfg.ID, which receives signals from now on.
func New(cfg Config) (*Transport, error) {
	cfg, err := cfg.validate()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	t := &Transport{
		cfg:        cfg,
		inbox:      newSignalInbox(),
		notes:      make(chan note, 64), // a burst from all lanes of both neighbours
		cancel:     cancel,
		linger:     linger,
		silence:    silence,
		keyPackets: keyPackets,
		open:       newLifetime(),
		peers:      make(map[string]lifetime),
		closing:    make(map[chan struct{}]struct{}),
	}
	t.loops.Go(func() { t.receive(ctx) })
	t.loops.Go(func() { t.sendNotes(ctx) })
	for _, s := range cfg.Servers {
		for _, url := range s.URLs { // each URL is probed separately
			h := &serverProbe{Server: s, recheck: make(chan struct{}, 1)}
			h.URLs = []string{url}
			t.probes = append(t.probes, h)
			t.loops.Go(func() { t.watchServer(ctx, h) })
		}
	}
	return t, nil
}

// Limits implements ring.Transport.
func (t *Transport) Limits() ring.Limits {
	return ring.Limits{FrameBytes: frameBytes, Lanes: t.cfg.Lanes, SlowToOpen: true}
}

// Close ends all pending calls and waits until the links that were closed
// before have delivered what they can. Open links are not touched.
func (t *Transport) Close() error {
	t.stop(fmt.Errorf("rtc: transport: %w", net.ErrClosed))
	t.calls.Wait()
	t.cancel()
	t.loops.Wait()
	t.mu.Lock()
	closing := maps.Clone(t.closing)
	t.mu.Unlock()
	for done := range closing {
		<-done
	}
	return nil
}

// stop fails running and later calls with err.
func (t *Transport) stop(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.open.end(err)
}

// begin registers a Dial or Accept of edge e. The context that it returns ends
// with ctx, and with the transport; then context.Cause says why. The caller must
// call end.
func (t *Transport) begin(ctx context.Context, e ring.Edge) (_ context.Context, end func(), err error) {
	switch {
	case e.Self != t.cfg.ID:
		return nil, nil, fmt.Errorf("rtc: the requested link belongs to peer %q, but this is %q", e.Self, t.cfg.ID)
	case e.Peer == e.Self || e.Peer == "" || len(e.Peer) > maxID:
		return nil, nil, fmt.Errorf("rtc: cannot open a link from %q to %q: the remote ID is empty, too long or this peer's own", e.Self, e.Peer)
	case e.Lane < 0 || e.Lane >= maxLane:
		return nil, nil, fmt.Errorf("rtc: invalid lane %d, expected 0 to %d", e.Lane, maxLane-1)
	}
	peer := t.peer(e.Peer)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := cmp.Or(context.Cause(t.open), context.Cause(peer)); err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	t.calls.Go(func() {
		select {
		case <-t.open.Done():
			cancel(context.Cause(t.open))
		case <-peer.Done():
			cancel(errDead)
		case <-ctx.Done():
		}
	})
	t.calls.Add(1)
	return ctx, func() {
		cancel(nil)
		t.calls.Done()
	}, nil
}

// closeLater runs shut, which closes a connection, in the background. Close waits for it.
func (t *Transport) closeLater(shut func()) {
	done := make(chan struct{})
	t.mu.Lock()
	t.closing[done] = struct{}{}
	t.mu.Unlock()
	go func() {
		shut()
		t.mu.Lock()
		delete(t.closing, done)
		t.mu.Unlock()
		close(done)
	}()
}

// errDead is why a link ends after Bury.
var errDead = errors.New("the peer is dead")

// Bury declares a peer dead for good: its links and the pending calls for it end at once,
// and its ID cannot be used again. When a process is killed, the system resets its TCP
// connections but not those over UDP, so without Bury a link would only fall silent.
func (t *Transport) Bury(peer string) { t.peer(peer).end(errDead) }

// peer returns the lifetime of another peer.
func (t *Transport) peer(id string) lifetime {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := t.peers[id]; !known {
		t.peers[id] = newLifetime()
	}
	return t.peers[id]
}

// Package relay is how peers reach each other, also those behind a NAT or a firewall, which can
// only dial outwards. The layers above name an address, and a [Network] finds the route.
//
// A peer behind a NAT is reached so:
//
//  1. When it joins, it asks members to dial it. If they cannot, it takes a virtual address, which
//     follows from its ID (address.go).
//  2. It keeps connections to up to three members, its relays (pool.go, selector.go, conn.go), and
//     tells everybody by gossip which they are (routes.go).
//  3. A packet for a virtual address goes to one of these, which passes it on (packets.go).
//  4. For a stream the relay asks the peer to dial back, and joins the two connections (dial.go,
//     streams.go).
//
// In a picture:
//
//	any peer                     relay, which can be dialed          peer behind a NAT
//	   |                            | <----- 2. kept connection ---------- |
//	   | -- 3. packet ------------> | ------ over that connection -------> |
//	   | -- 4. "a stream to it" --> | ------ "dial back" ----------------> |
//	   |                            | <----- new connection -------------- |
//	   | <========== the relay copies bytes between the two =============> |
//
// Peers behind the same NAT find that out by STUN (stun.go), and dial each other directly.
// detector.go says whether a peer of either kind is dead, and client.go is dial.go for a launcher
// or a tool.
package relay

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"go.uber.org/zap"
)

// A Network sends packets and opens streams for one peer, directly or through relays, and is a
// relay for others. Package membership has one for its port.
type Network struct {
	Config
	detector
	stunEndpoint
	port    Port
	routes  *routes
	pool    *pool
	streams *streams
	turn    atomic.Uint32 // which of several relays gets the next packet

	address  atomic.Pointer[netip.AddrPort] // by which the others know this peer: where it listens, or its virtual address
	outwards atomic.Bool                    // this peer can only dial outwards
	gossip   atomic.Pointer[Gossip]         // nil: there is none yet

	seen     atomic.Pointer[netip.AddrPort] // from where the packets of this peer come, as a member has said
	seenOnce sync.Once                      // closes observed
	observed chan struct{}                  // closed when a member has said that

	ctx     context.Context // ends all that goes on here
	running sync.WaitGroup
}

// A Port is where this peer listens, and from where it sends.
type Port interface {
	// Dial opens a connection. If nobody listens there, the error wraps syscall.ECONNREFUSED.
	Dial(ctx context.Context, addr string) (net.Conn, error)
	// Serve does what the other end asks for, as if that had dialed, until the connection ends.
	Serve(c net.Conn)
	// Send sends a packet, which may be lost.
	Send(b []byte, to netip.AddrPort) error
	// Deliver hands gossip a packet that others have passed on.
	Deliver(b []byte, from netip.AddrPort)
}

// Gossip is what a Network needs of the layer above: members that pass on packets are asked
// by gossip, and all hear by gossip how this peer is reached.
type Gossip interface {
	// Tell sends a message to a member, whose Network gets it by Forward.
	Tell(member string, message []byte)
	// Announce tells the others that Meta has changed.
	Announce()
}

// An Agreement is the layer above that acts on verdicts: the loop of a node.
type Agreement interface {
	// Missed says that a member has lost its connections for so long that it may have to be
	// given up: the Agreement should Probe it.
	Missed(id string)
	// Awake returns when Slept was called for all the time that this process was stopped until
	// now. It reports false if this peer has ended.
	Awake() bool
}

// A Config describes the peer of a Network.
type Config struct {
	Self    *hello.Identity
	Listens netip.AddrPort              // where, as this peer believes, the others reach it
	TLS     func() (*tls.Config, error) // for the connections that are kept
	Rate    int                         // bytes a second of streams that are passed on at most, in all; 0: any number
	Reach   func(addr string) bool      // what is sent to other addresses is lost; nil: all are reached
	Logger  *zap.Logger
}

// New returns a Network that lives until ctx ends.
func New(ctx context.Context, cfg Config, port Port) *Network {
	n := &Network{Config: cfg, port: port, routes: newRoutes(), streams: newStreams(cfg.Rate), observed: make(chan struct{}), ctx: ctx}
	n.TLS = sync.OnceValues(cfg.TLS)
	n.pool, n.detector.net = newPool(n), n
	n.stunEndpoint = stunEndpoint{answers: n.mayAnswer, send: func(b []byte, to netip.AddrPort) { n.transmit(b, to) }}
	n.seen.Store(new(netip.AddrPort))
	n.address.Store(&n.Listens)
	return n
}

// Wait returns when all goroutines have ended, after the context of the Network has.
func (n *Network) Wait() { n.running.Wait() }

// Begin tells the Network that gossip has started.
func (n *Network) Begin(g Gossip) {
	n.gossip.Store(&g)
	n.pool.changed()
}

// Addr returns the address by which the others know this peer.
func (n *Network) Addr() netip.AddrPort { return *n.address.Load() }

func (n *Network) reaches(addr string) bool { return n.Reach == nil || n.Reach(addr) }

// Serve handles an accepted stream of the kinds Keep, Relay and Answer, and returns when that has
// ended.
func (n *Network) Serve(kind byte, s *Stream, id string) {
	switch kind {
	case hello.Keep:
		if c, err := n.pool.secure(n.ctx, s, id, false); err == nil {
			<-c.done
		}
	case hello.Relay:
		n.serveRelay(s)
	case hello.Answer:
		n.streams.acceptBack(s)
	}
}

// Learn records what gossip tells of a peer: its address, and its Meta.
func (n *Network) Learn(id string, addr netip.AddrPort, b []byte) {
	n.routes.learn(id, knownPeer{addr, parseMeta(b)})
}

// Forget drops a peer that gossip has lost, unless it is a member of the view: that may come back.
func (n *Network) Forget(id string) {
	if !n.pool.view()[id].IsValid() {
		n.routes.forget(id)
	}
}

// Follow records a new view. Nobody in it is given up any more.
func (n *Network) Follow(v consensus.View) {
	members := make(map[string]netip.AddrPort)
	for _, p := range v.Members() {
		if at, err := netip.ParseAddrPort(p.Addr); err == nil {
			members[p.ID] = at
		}
	}
	n.pool.follow(members)
}

// Meta is what the others should know about how this peer is reached, beside its address.
func (n *Network) Meta() []byte {
	if !n.outwards.Load() {
		return nil
	}
	m := meta{Near: n.Listens, Site: n.seenAt().Addr()}
	for _, c := range n.pool.list() {
		m.Through = append(m.Through, c.id)
	}
	slices.Sort(m.Through)
	return m.encode()
}

// AddrPort returns the address and port of a TCP or UDP address.
func AddrPort(a net.Addr) netip.AddrPort {
	at, ok := a.(interface{ AddrPort() netip.AddrPort })
	if !ok {
		return netip.AddrPort{}
	}
	ap := at.AddrPort()
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
}

// sleep waits for d, and returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// elapsed returns the time since t, also if the machine has slept meanwhile.
func elapsed(t time.Time) time.Duration {
	return max(time.Since(t), time.Now().Round(0).Sub(t.Round(0)))
}

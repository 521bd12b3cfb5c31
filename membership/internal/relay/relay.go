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
// Peers behind the same NAT find that out by STUN (stun.go), and dial each other directly. Between
// two NATs they keep a tunnel where they can (tunnel.go, mux.go), and then need no relay.
// seeker.go finds the others again after a change of address or the loss of all relays, detector.go
// says whether a peer of either kind is dead, datagrams.go whether UDP gets through, and client.go is dial.go for a launcher or a tool.
package relay

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
)

// A Network sends packets and opens streams for one peer, directly or through relays, and is a
// relay for others. Package membership has one for its port.
type Network struct {
	Config
	detector
	publicAddress
	seeker
	Tunnels   Tunnels
	TLS       func() (*tls.Config, error) // that of Self, which is made on first use
	port      Port
	routes    *routes
	pool      *pool
	streams   *streams
	datagrams datagramTests
	turn      atomic.Uint32 // which of several relays gets the next packet

	address  atomic.Pointer[netip.AddrPort] // advertised: where this peer listens, or its virtual address
	outwards atomic.Bool                    // this peer can only dial outwards
	gossip   atomic.Pointer[Gossip]         // nil: there is none yet

	ctx     context.Context // ends all goroutines and streams
	running sync.WaitGroup
}

// A Port is where this peer listens, and from where it sends.
type Port interface {
	// Dial opens a connection. If nobody listens there, the error wraps syscall.ECONNREFUSED.
	Dial(ctx context.Context, addr string) (net.Conn, error)
	// Serve handles a connection as if it had been accepted, until it ends.
	Serve(c net.Conn)
	// Send sends a packet, which may be lost.
	Send(b []byte, to netip.AddrPort) error
	// Deliver hands a relayed packet to gossip.
	Deliver(b []byte, from netip.AddrPort)
}

// Gossip is what a Network needs from the gossip layer: to send packets to relays, and to spread
// how this peer is reached.
type Gossip interface {
	// Tell sends a message to a member, whose Network gets it by Forward.
	Tell(member string, message []byte)
	// Announce tells the others that Meta has changed.
	Announce()
}

// An Agreement is the layer above that acts on verdicts: the loop of a node.
type Agreement interface {
	// Missed reports that a member has been disconnected for so long that it may have to be
	// given up: the Agreement should Probe it.
	Missed(id string)
	// Died passes on the report of a host whose members have ended.
	Died(Deaths)
	// Awake returns once Slept has been called for any stop of this process up to now. It
	// reports false if this peer has ended.
	Awake() bool
}

// A Config describes the peer of a Network.
type Config struct {
	Self    *hello.Identity
	Listens netip.AddrPort // the address that this peer advertises, unless it turns out unreachable
	Rate    int            // limit on all relayed streams together, in bytes per second; 0: none
	// RateIsForUplink exempts the streams within this peer's site from Rate.
	RateIsForUplink bool
	Reach           func(addr string) bool // for tests: false drops what is sent to addr; may be nil
	Deaths          Deaths                 // told to each peer that opens a kept connection
	Logger          *zap.Logger
}

// New returns a Network that lives until ctx ends.
func New(ctx context.Context, cfg Config, port Port) *Network {
	n := &Network{Config: cfg, port: port, routes: newRoutes(), streams: newStreams(cfg.Rate), ctx: ctx}
	n.TLS = sync.OnceValues(cfg.Self.TLS)
	n.pool, n.detector.net, n.seeker.net = newPool(n), n, n
	n.Tunnels = Tunnels{net: n, asked: make(map[string]bool), peers: make(map[string]*tunnel)}
	n.publicAddress.init(n)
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

// Serve handles an accepted stream of the kinds Keep, Relay, Answer and Echo, and returns when that has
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
	case hello.Echo:
		serveEcho(s)
	}
}

// Learn records a peer's address and Meta, as received by gossip.
func (n *Network) Learn(id string, addr netip.AddrPort, b []byte) {
	n.routes.learn(id, knownPeer{addr, parseMeta(b)})
}

// Forget drops a peer that gossip has lost, unless it is a member of the view: that may come back.
func (n *Network) Forget(id string) {
	if !n.pool.view()[id].IsValid() {
		n.routes.forget(id)
	}
}

// Follow records a new view, and clears the set of given-up members.
func (n *Network) Follow(v consensus.View) {
	members := make(map[string]netip.AddrPort)
	for _, p := range v.Members() {
		if at, err := netip.ParseAddrPort(p.Addr); err == nil {
			members[p.ID] = at
		}
	}
	origin, _, _ := strings.Cut(v.Group, "+") // a last stand appends a suffix
	n.pool.follow(origin, members)
	n.Tunnels.follow(v)
}

// Meta returns the routing information that gossip spreads about this peer; nil if it is dialable.
func (n *Network) Meta() []byte {
	if !n.outwards.Load() {
		return nil
	}
	m := meta{Near: n.listening(), Site: n.seenAt().Addr()}
	for _, c := range n.pool.list() {
		m.Through = append(m.Through, c.id)
	}
	slices.Sort(m.Through)
	for _, c := range n.Tunnels.list() {
		if !slices.Contains(m.Through, c.id) {
			m.Through = append(m.Through, c.id)
		}
	}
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

// signal wakes the goroutine that waits on a channel of capacity 1, now or when it next does.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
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

// elapsed returns the time since t, including system sleep, which the monotonic clock may miss.
func elapsed(t time.Time) time.Duration {
	return max(time.Since(t), time.Now().Round(0).Sub(t.Round(0)))
}

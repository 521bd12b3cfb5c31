// Package relay lets peers reach each other of which some can only dial outwards, as from
// behind a NAT or a firewall. Such a peer keeps connections to members that can be dialed, and
// they pass on what is for it. Everybody else names an address, and a [Network] finds the way:
//
//	dial.go      how does a stream reach an address?
//	routes.go    where is a peer, and who passes on what is for it?
//	streams.go   how does a member pass on a stream…
//	packets.go   …and a packet of gossip?
//	keep.go      which connections are kept, and how long?
//	selector.go  to which members?
//	conn.go      what travels over them?
//	detector.go  is a peer dead, or silent for so long that it is given up?
//	address.go   do the others reach this peer, and where?
//	stun.go      from where do its packets come, as others see them?
//	client.go    how does somebody reach a peer who is none?
package relay

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"go.uber.org/zap"
)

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
	Tell(member netip.AddrPort, message []byte)
	// Announce tells the others that Meta has changed.
	Announce()
}

// An Agreement is who acts on what the detector finds.
type Agreement interface {
	// Missed says that a member has lost its connections for so long that it may have to be
	// given up: the Agreement should Probe it.
	Missed(id string)
	// Awake returns when Slept was called for all the time that this process was stopped until
	// now. It reports false if this peer has ended.
	Awake() bool
}

// A Config says whose Network it is.
type Config struct {
	Self    *hello.Identity
	Listens netip.AddrPort              // where, as this peer believes, the others reach it
	TLS     func() (*tls.Config, error) // for the connections that are kept
	Rate    int                         // bytes a second of streams that are passed on at most, in all; 0: any number
	Reach   func(addr string) bool      // what is sent to other addresses is lost; nil: all are reached
	Logger  *zap.Logger
}

// A Network is how one peer reaches the others, and is reached.
type Network struct {
	Config
	*locator
	*detector
	port    Port
	routes  *routes
	kept    *keeper
	streams *streams
	turn    atomic.Uint32 // who of several members passes on the next packet

	address   atomic.Pointer[netip.AddrPort] // by which the others know this peer: where it listens, or what stands for it
	outwards  atomic.Bool                    // this peer can only dial outwards
	gossip    atomic.Pointer[Gossip]         // nil: there is none yet
	agreement atomic.Pointer[Agreement]      // likewise

	ctx     context.Context // ends all that goes on here
	running sync.WaitGroup
}

// New returns a Network that lives until ctx ends.
func New(ctx context.Context, cfg Config, port Port) *Network {
	n := &Network{Config: cfg, port: port, routes: newRoutes(), streams: newStreams(cfg.Rate), ctx: ctx}
	n.TLS = sync.OnceValues(cfg.TLS)
	n.kept, n.detector, n.locator = newKeeper(n), &detector{n}, newLocator(n)
	n.address.Store(&n.Listens)
	return n
}

// Wait returns when all has ended, after the context of the Network.
func (n *Network) Wait() { n.running.Wait() }

// Begin says that there is gossip now.
func (n *Network) Begin(g Gossip) {
	n.gossip.Store(&g)
	n.kept.changed()
}

// Report says who acts on what the detector finds.
func (n *Network) Report(a Agreement) { n.agreement.Store(&a) }

// Addr returns the address by which the others know this peer.
func (n *Network) Addr() netip.AddrPort { return *n.address.Load() }

func (n *Network) reaches(addr string) bool { return n.Reach == nil || n.Reach(addr) }

// Serve does what another peer wants of a stream that is for relays: to keep it, to have it passed
// on, or to answer a call. It returns when that has ended.
func (n *Network) Serve(kind byte, s *Stream, id string) {
	switch kind {
	case hello.Keep:
		if c, err := n.kept.secure(n.ctx, s, id, false); err == nil {
			<-c.done
		}
	case hello.Relay:
		n.serveRelay(s)
	case hello.Answer:
		n.streams.answered(s)
	}
}

// Learn takes up what gossip tells of a peer: its address, and its Meta.
func (n *Network) Learn(id string, addr netip.AddrPort, b []byte) {
	n.routes.learn(id, known{addr, parseMeta(b)})
}

// Forget takes up that gossip has lost a peer. A member of the view may come back.
func (n *Network) Forget(id string) {
	if !n.kept.member(id).IsValid() {
		n.routes.forget(id)
	}
}

// Follow takes up a new view: its members count on each other again.
func (n *Network) Follow(v consensus.View) {
	members := make(map[string]netip.AddrPort)
	for _, p := range v.Members() {
		if at, err := netip.ParseAddrPort(p.Addr); err == nil {
			members[p.ID] = at
		}
	}
	n.kept.follow(members)
}

// Meta is what the others should know about how this peer is reached, beside its address.
func (n *Network) Meta() []byte {
	if !n.outwards.Load() {
		return nil
	}
	m := meta{Near: n.Listens, Site: n.seenAt().Addr()}
	for _, c := range n.kept.list() {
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

// Package memnet is an in-memory TCP and UDP network, on which whole peers run in the virtual time of package
// testing/synctest. It has hosts with public addresses, private networks behind NAT routers, and faults.
//
// This package serves ringrun itself, in its tests. A [Host] is a value for the field Sockets of membership.Config.
package memnet

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// Run runs a test in virtual time, with an empty network.
//
// A goroutine that waits for a mutex stops that clock, so nothing may sleep while it holds one.
func Run(t *testing.T, test func(t *testing.T, n *Net)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // memberlist ends what it has begun
		test(t, new(Net))
	})
}

// A Net is a set of hosts. The zero value is an empty network.
type Net struct {
	// Latency is the time from sending to arrival. Set it before the first use.
	Latency time.Duration

	mu     sync.Mutex // guards the fields below, and all hosts and connections
	ports  map[place]*port
	sent   map[[2]netip.AddrPort]bool // for NATs and firewalls: the (source, destination) pairs of datagrams
	last   uint16                     // the last ephemeral port allocated
	faults map[faultyWay]int
	stuck  map[*pipe]bool // those with segments that a fault holds back
}

// lock locks mu, and makes the maps on first use.
func (n *Net) lock() {
	n.mu.Lock()
	if n.ports == nil {
		n.ports = make(map[place]*port)
		n.sent = make(map[[2]netip.AddrPort]bool)
		n.faults = make(map[faultyWay]int)
		n.stuck = make(map[*pipe]bool)
	}
}

// A place is an address qualified by its network, since private addresses repeat.
type place struct {
	router netip.Addr // of the private network; zero for a public address
	at     netip.AddrPort
}

// A Host has an address, and optionally a NAT router that blocks incoming connections. Hosts with the same address
// are like processes of one machine.
type Host struct {
	net    *Net
	addr   netip.Addr
	router netip.Addr
	open   bool           // the router forwards the ports of the host under the same numbers
	conns  map[*conn]bool // its open connections; true for those that it has dialed
	killed bool
}

// Host returns a host. Router is "", or the public address of the router that hides the host.
func (n *Net) Host(addr, router string) *Host {
	h := &Host{net: n, addr: netip.MustParseAddr(addr), conns: make(map[*conn]bool)}
	if router != "" {
		h.router = netip.MustParseAddr(router)
	}
	return h
}

// ephemeral allocates an unused port.
func (n *Net) ephemeral(at netip.Addr) netip.AddrPort {
	for {
		n.last = (n.last + 1) % (1 << 15)
		free := netip.AddrPortFrom(at, 1<<15+n.last)
		if n.ports[place{at: free}] == nil {
			return free
		}
	}
}

// place resolves an address as seen from this host.
func (h *Host) place(at netip.AddrPort) place {
	if at.Addr().IsPrivate() {
		return place{h.router, at}
	}
	return place{at: at}
}

// Listen listens by TCP and UDP at one port. Both end when one is closed.
func (h *Host) Listen(addr string) (net.Listener, net.PacketConn, error) {
	n := h.net
	n.lock()
	defer n.mu.Unlock()
	if h.killed {
		return nil, nil, net.ErrClosed
	}
	at, err := netip.ParseAddrPort(addr)
	if err != nil || at.Addr() != h.addr {
		return nil, nil, fmt.Errorf("listen at %s on a host with address %v: %w", addr, h.addr, err)
	}
	if at.Port() == 0 {
		at = n.ephemeral(h.addr)
	}
	if n.ports[h.place(at)] != nil {
		return nil, nil, fmt.Errorf("listen at %s: %w", at, syscall.EADDRINUSE)
	}
	p := &port{host: h, at: at, outside: at, conns: make(chan *conn, 1<<7), packets: make(chan packet, 1<<10), done: make(chan struct{})}
	n.ports[h.place(at)] = p
	if h.router.IsValid() {
		if p.outside = n.ephemeral(h.router); h.open {
			p.outside = netip.AddrPortFrom(h.router, at.Port())
		}
		n.ports[place{at: p.outside}] = p
	}
	return p, socket{p, nil}, nil
}

// synInterval is the time after which a request to connect is repeated.
const synInterval = time.Second

// Dial opens a connection. As with TCP, the other end need not have accepted it yet.
func (h *Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, err
	}

	for wait := 2 * h.net.Latency; ; wait = synInterval {
		if wait > 0 {
			select {
			case <-time.After(wait):
			case <-ctx.Done():
				return nil, fmt.Errorf("dial %s: %w", addr, ctx.Err())
			}
		}
		if c, err := h.tryDial(to); c != nil || err != nil {
			return c, err
		}
	}
}

// tryDial returns neither a connection nor an error if the request is lost.
func (h *Host) tryDial(to netip.AddrPort) (net.Conn, error) {
	n := h.net
	n.lock()
	defer n.mu.Unlock()

	p := n.ports[h.place(to)]
	w := way{h.addr, to.Addr()}
	switch {
	case h.killed:
		return nil, net.ErrClosed
	case n.isCut(w) || n.has(w, DropNew):
		return nil, nil
	case n.has(w, RefuseNew) || p == nil || p.at != to && !p.host.open || len(p.conns) == cap(p.conns):
		return nil, fmt.Errorf("dial %v: %w", to, syscall.ECONNREFUSED)
	}

	from := n.ephemeral(h.addr)
	seen := from
	if h.router.IsValid() && h.router != p.host.router {
		seen = netip.AddrPortFrom(h.router, from.Port())
	}
	dialed, accepted := n.connect(h, p.host)
	dialed.local, dialed.remote = net.TCPAddrFromAddrPort(from), net.TCPAddrFromAddrPort(to)
	accepted.local, accepted.remote = dialed.remote, net.TCPAddrFromAddrPort(seen)
	p.conns <- accepted
	return dialed, nil
}

// Kill closes all sockets of this Host at once, as the death of a process does. It can open no others.
func (h *Host) Kill() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	h.killed = true
	for _, p := range h.net.ports {
		if p.host == h {
			p.close()
		}
	}
	for c := range h.conns {
		c.close()
	}
}

// Has reports whether an address is that of the host.
func (h *Host) Has(ip netip.Addr) bool { return h.Addrs()[ip] != "" }

// Addrs returns the address of the host, with the name of its network interface.
func (h *Host) Addrs() map[netip.Addr]string {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	return map[netip.Addr]string{h.addr: "eth0"}
}

// Forward enables port forwarding for the ports at which the host listens from now on.
func (h *Host) Forward() *Host {
	h.open = true
	return h
}

// Forget ends all connections that the host has dialed, as a router does that has lost its state.
func (h *Host) Forget() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for c, dialed := range h.conns {
		if dialed {
			c.close()
		}
	}
}

// Move gives the host another address and router, which may be "". Nobody reaches it at the old address.
func (h *Host) Move(addr, router string) {
	h.Forget()
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	maps.DeleteFunc(h.net.ports, func(_ place, p *port) bool { return p.host == h })
	h.addr = netip.MustParseAddr(addr)
	h.router, _ = netip.ParseAddr(router)
}

// A port is where a host listens.
type port struct {
	host    *Host
	at      netip.AddrPort
	outside netip.AddrPort // its source address outside of its private network
	conns   chan *conn
	packets chan packet
	closed  bool
	done    chan struct{} // closed by Close
}

type packet struct {
	data []byte
	from netip.AddrPort
}

func (p *port) Addr() net.Addr { return net.TCPAddrFromAddrPort(p.at) }

func (p *port) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}

func (p *port) Close() error {
	p.host.net.mu.Lock()
	defer p.host.net.mu.Unlock()
	p.close()
	return nil
}

func (p *port) close() {
	if p.closed {
		return
	}
	p.closed = true
	close(p.done)
	maps.DeleteFunc(p.host.net.ports, func(_ place, other *port) bool { return other == p })

	for {
		select {
		case c := <-p.conns:
			c.close()
		default:
			return
		}
	}
}

// receive queues a datagram, unless the queue is full.
func (p *port) receive(datagram packet) {
	select {
	case p.packets <- datagram:
	default:
	}
}

// A socket is a port for packets. It has no deadlines.
type socket struct {
	*port
	net.PacketConn
}

func (s socket) Close() error        { return s.port.Close() }
func (s socket) LocalAddr() net.Addr { return net.UDPAddrFromAddrPort(s.at) }

func (s socket) ReadFrom(b []byte) (int, net.Addr, error) {
	select {
	case p := <-s.packets:
		return copy(b, p.data), net.UDPAddrFromAddrPort(p.from), nil
	case <-s.done:
		return 0, nil, net.ErrClosed
	}
}

// WriteTo sends a packet. A NAT admits only packets from addresses that the port has sent to.
func (s socket) WriteTo(b []byte, addr net.Addr) (int, error) {
	to, n := addr.(*net.UDPAddr).AddrPort(), s.host.net
	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ports[place{at: s.outside}] != s.port && n.ports[s.host.place(s.at)] != s.port {
		return len(b), nil // the host has moved
	}
	p, from := n.ports[s.host.place(to)], s.at
	if p == nil || p.host.router != s.host.router {
		from = s.outside
	}
	n.sent[[2]netip.AddrPort{from, to}] = true

	isAnswer := n.sent[[2]netip.AddrPort{to, from}]
	if p == nil || p.at != to && !p.host.open && !isAnswer || n.dropsDatagram(way{s.host.addr, p.host.addr}, b, isAnswer) {
		return len(b), nil
	}

	datagram := packet{bytes.Clone(b), from}
	if n.Latency == 0 {
		p.receive(datagram)
	} else {
		time.AfterFunc(n.Latency, func() { p.receive(datagram) })
	}
	return len(b), nil
}

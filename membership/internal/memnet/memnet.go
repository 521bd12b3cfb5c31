// Package memnet is an in-memory TCP and UDP network for tests in virtual time. It has hosts with
// public addresses, and private networks behind NAT routers. It has no latency, and drops a packet
// only at a NAT or a full queue.
package memnet

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// A Net is a set of hosts. The zero value is an empty network.
type Net struct {
	mu    sync.Mutex // guards the fields below
	ports map[place]*port
	sent  map[[2]netip.AddrPort]bool // NAT state: the (source, destination) pairs of outgoing packets
	last  uint16                     // the last ephemeral port allocated
}

// A place is an address qualified by its network, since private addresses repeat.
type place struct {
	router netip.Addr // of the private network; zero for a public address
	at     netip.AddrPort
}

// A Host has an address, and optionally a NAT router that blocks incoming connections.
type Host struct {
	net    *Net
	addr   netip.Addr
	router netip.Addr
	open   bool       // the router forwards the ports of the host under the same numbers
	conns  []net.Conn // that it has dialed; net.mu guards them
}

// Host returns a host. Router is "", or the public address of the router that hides the host.
func (n *Net) Host(addr, router string) *Host {
	h := &Host{net: n, addr: netip.MustParseAddr(addr)}
	if router != "" {
		h.router = netip.MustParseAddr(router)
	}
	return h
}

// ephemeral allocates an unused port.
func (n *Net) ephemeral(at netip.Addr) netip.AddrPort {
	n.last++
	return netip.AddrPortFrom(at, 1<<15+n.last)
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
	n.mu.Lock()
	defer n.mu.Unlock()
	at, err := netip.ParseAddrPort(addr)
	if err != nil || at.Addr() != h.addr {
		return nil, nil, fmt.Errorf("listen at %s on a host with address %v: %w", addr, h.addr, err)
	}
	if n.ports == nil {
		n.ports, n.sent = make(map[place]*port), make(map[[2]netip.AddrPort]bool)
	}
	if at.Port() == 0 {
		at = n.ephemeral(h.addr)
	}
	if n.ports[h.place(at)] != nil {
		return nil, nil, fmt.Errorf("listen at %s: %w", at, syscall.EADDRINUSE)
	}
	p := &port{host: h, at: at, outside: at, conns: make(chan net.Conn, 1<<7), packets: make(chan packet, 1<<10), done: make(chan struct{})}
	n.ports[h.place(at)] = p
	if h.router.IsValid() {
		if p.outside = n.ephemeral(h.router); h.open {
			p.outside = netip.AddrPortFrom(h.router, at.Port())
		}
		n.ports[place{at: p.outside}] = p
	}
	return p, socket{p, nil}, nil
}

// Dial opens a connection. As with TCP, the other end need not have accepted it yet.
func (h *Host) Dial(_ context.Context, addr string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, err
	}
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	p := h.net.ports[h.place(to)]
	if p == nil || p.at != to && !p.host.open || len(p.conns) == cap(p.conns) {
		return nil, fmt.Errorf("dial %s: %w", addr, syscall.ECONNREFUSED)
	}
	from := h.net.ephemeral(h.addr)
	seen := from
	if h.router.IsValid() && h.router != p.host.router {
		seen = netip.AddrPortFrom(h.router, from.Port())
	}
	out, back := newPipe(), newPipe()
	c := &conn{in: back, out: out, local: net.TCPAddrFromAddrPort(from), remote: net.TCPAddrFromAddrPort(to)}
	p.conns <- &conn{in: out, out: back, local: c.remote, remote: net.TCPAddrFromAddrPort(seen)}
	h.conns = append(h.conns, c)
	return c, nil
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
	for _, c := range h.conns {
		c.Close()
	}
	h.conns = nil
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
	conns   chan net.Conn
	packets chan packet
	once    sync.Once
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
	p.once.Do(func() {
		n := p.host.net
		n.mu.Lock()
		defer n.mu.Unlock()
		maps.DeleteFunc(n.ports, func(_ place, other *port) bool { return other == p })
		for len(p.conns) > 0 {
			(<-p.conns).Close()
		}
		close(p.done)
	})
	return nil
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
		n.sent[[2]netip.AddrPort{from, to}] = true
	}
	if p != nil && (p.at == to || p.host.open || n.sent[[2]netip.AddrPort{to, from}]) {
		select {
		case p.packets <- packet{bytes.Clone(b), from}:
		default: // it is lost
		}
	}
	return len(b), nil
}

// A conn is one end of a connection. Its buffer is unbounded, so writes never block.
type conn struct {
	in, out       *pipe
	local, remote net.Addr
}

func (c *conn) LocalAddr() net.Addr              { return c.local }
func (c *conn) RemoteAddr() net.Addr             { return c.remote }
func (c *conn) Read(b []byte) (int, error)       { return c.in.read(b) }
func (c *conn) Write(b []byte) (int, error)      { return c.out.write(b) }
func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }
func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.change(func() { c.in.deadline = t })
	return nil
}
func (c *conn) CloseWrite() error { c.out.change(func() { c.out.ended = true }); return nil }
func (c *conn) Close() error      { c.in.change(func() { c.in.unread = true }); return c.CloseWrite() }

// A pipe is one direction of a connection.
type pipe struct {
	mu       sync.Mutex // guards the fields below
	data     []byte
	ended    bool          // the writer has closed it
	unread   bool          // the reader has closed it
	deadline time.Time     // of the reader; zero: none
	changed  chan struct{} // closed, and replaced, when something has changed
}

func newPipe() *pipe { return &pipe{changed: make(chan struct{})} }

func (p *pipe) change(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	close(p.changed)
	p.changed = make(chan struct{})
}

func (p *pipe) write(b []byte) (n int, err error) {
	p.change(func() {
		switch {
		case p.ended:
			err = net.ErrClosed
		case p.unread:
			err = syscall.EPIPE
		default:
			p.data = append(p.data, b...)
			n = len(b)
		}
	})
	return n, err
}

func (p *pipe) read(b []byte) (int, error) {
	for {
		n, changed, late, err := p.take(b)
		if n > 0 || err != nil || len(b) == 0 {
			return n, err
		}
		select {
		case <-changed:
		case <-late:
		}
	}
}

// take reads buffered data, or returns the channels to wait on.
func (p *pipe) take(b []byte) (n int, changed <-chan struct{}, late <-chan time.Time, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.unread:
		return 0, nil, nil, net.ErrClosed
	case !p.deadline.IsZero() && !time.Now().Before(p.deadline):
		return 0, nil, nil, os.ErrDeadlineExceeded
	case len(p.data) > 0:
		n = copy(b, p.data)
		p.data = p.data[n:]
	case p.ended:
		return 0, nil, nil, io.EOF
	case !p.deadline.IsZero():
		late = time.After(time.Until(p.deadline))
	}
	return n, p.changed, late, nil
}

package relay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/membership/internal/hello"
)

// A Client dials peers for a process that is not a peer itself, such as a launcher; see
// membership.ControlClient. A peer behind a NAT has only a virtual address, and is reached through a
// member that relays for it. A Client has no gossip to tell it of such members, so it remembers
// those that it has dialed before. A peer on this machine will do, even if it is behind a NAT.
type Client struct {
	self *hello.Identity
	dial func(ctx context.Context, addr string) (net.Conn, error)

	hidden atomic.Bool // a peer behind a NAT has answered

	mu      sync.Mutex // guards members
	members []string   // addresses that have answered, most recent first
}

// NewClient returns a Client that authenticates as self.
func NewClient(self *hello.Identity) *Client { return &Client{self: self, dial: hello.DialTCP} }

// maxMembers is how many members a Client remembers as possible relays.
const maxMembers = 3

// Dial opens an authenticated stream; kind is one of package hello's. For a peer behind a NAT it
// tries the peer's port on this machine, then asks the remembered members to relay. In a run with such
// peers it asks them for any other as well, whose address may be private or behind a firewall.
func (c *Client) Dial(ctx context.Context, addr string, kind byte) (net.Conn, hello.Welcome, error) {
	routes, virtualAddr := []route{c.direct(addr, true)}, netip.Addr{}
	switch to, err := netip.ParseAddrPort(addr); {
	case err != nil:
	case Virtual(to.Addr()):
		routes, virtualAddr = append(c.ownRoutes(to.Port()), c.relayRoutes(to)...), to.Addr()
	case c.hidden.Load():
		routes = append([]route{c.direct(addr, false)}, c.relayRoutes(to)...)
		routes[0].proof = !to.Addr().IsPrivate()
	}
	m, err := tryRoutes(ctx, routes, func(ctx context.Context, by route) (authConn, error) {
		m, err := by.connect(ctx, c.self, kind)
		if err == nil && virtualAddr.IsValid() && VirtualAddr(m.ID) != virtualAddr {
			m.Close()
			err = fmt.Errorf("a different peer, %q, answers", m.ID)
		}
		return m, err
	})
	switch {
	case virtualAddr.IsValid() && errors.Is(err, ErrNoRoute):
		return nil, m.Welcome, fmt.Errorf("the peer with the virtual address %s has ended, or has no connection to a relay: %w", virtualAddr, ErrNoRoute)
	case err != nil:
		return nil, m.Welcome, err
	case virtualAddr.IsValid():
		c.hidden.Store(true)
	}
	c.rememberRelay(m.RemoteAddr().String()) // that peer, or its relay
	return m.Conn, m.Welcome, nil
}

// direct returns a route that dials addr. proof means that a refused connection proves the peer
// dead; without it the address is a guess, and gets a short timeout.
func (c *Client) direct(addr string, proof bool) route {
	return route{proof: proof, open: func(ctx context.Context) (net.Conn, error) {
		if !proof {
			short, cancel := context.WithTimeout(ctx, connectTimeout)
			defer cancel()
			ctx = short
		}
		return c.dial(ctx, addr)
	}}
}

// rememberRelay moves a member that has answered to the front of members.
func (c *Client) rememberRelay(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	others := slices.DeleteFunc(slices.Clone(c.members), func(a string) bool { return a == addr })
	c.members = append([]string{addr}, others[:min(len(others), maxMembers-1)]...)
}

// ownRoutes returns the routes to a port of this machine.
func (c *Client) ownRoutes(port uint16) (all []route) {
	for _, host := range ownAddrs() {
		all = append(all, c.direct(netip.AddrPortFrom(host, port).String(), false))
	}
	return all
}

// relayRoutes returns the routes to an address through the remembered members.
func (c *Client) relayRoutes(to netip.AddrPort) (all []route) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, member := range c.members {
		if member == to.String() {
			continue
		}
		all = append(all, route{proof: true, open: func(ctx context.Context) (net.Conn, error) {
			m, err := c.direct(member, false).connect(ctx, c.self, hello.Relay)
			if err != nil {
				return nil, err
			}
			if err := askRelay(ctx, m.Conn, to, maxHops); err != nil {
				m.Close()
				return nil, fmt.Errorf("through %s: %w", member, err)
			}
			return m.Conn, nil
		}})
	}
	return all
}

// HostAddrs returns the IP addresses of all network interfaces of this host.
func HostAddrs() ([]netip.Addr, error) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil, err
	}

	ips := make([]netip.Addr, 0, len(all))
	for _, a := range all {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			ips = append(ips, prefix.Addr())
		}
	}
	return ips, nil
}

// ownAddrs returns 127.0.0.1, followed by the global unicast addresses of this host.
func ownAddrs() []netip.Addr {
	own := []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})}
	all, _ := HostAddrs() // after an error, only loopback is tried
	for _, ip := range all {
		if ip.IsGlobalUnicast() {
			own = append(own, ip)
		}
	}
	return own
}

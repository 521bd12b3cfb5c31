package relay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/membership/internal/hello"
)

// A Client dials peers for a process that is no peer itself, such as a launcher: see
// membership.ControlClient.
type Client struct {
	self *hello.Identity
	dial func(ctx context.Context, addr string) (net.Conn, error)

	mu      sync.Mutex // guards members
	members []string   // that have answered, the last first
}

// NewClient returns a Client that says hello as self.
func NewClient(self *hello.Identity) *Client { return &Client{self: self, dial: hello.DialTCP} }

// maxMembers is how many members a Client asks for a peer that it cannot dial.
const maxMembers = 3

// Dial opens a stream of some kind. A peer that can only dial outwards it reaches on its own host,
// or through members that have answered before.
func (c *Client) Dial(ctx context.Context, addr string, kind byte) (net.Conn, error) {
	routes, standsFor := []route{c.direct(addr, true)}, netip.Addr{}
	if OnlyDialsOut(addr) {
		to := netip.MustParseAddrPort(addr)
		routes, standsFor = c.routes(to), to.Addr()
	}
	m, err := tryRoutes(ctx, routes, func(ctx context.Context, by route) (greeted, error) {
		m, err := by.greet(ctx, c.self, kind)
		if err == nil && standsFor.IsValid() && VirtualAddr(m.ID) != standsFor {
			m.Close()
			err = fmt.Errorf("it is %q that answers", m.ID)
		}
		return m, err
	})
	switch {
	case standsFor.IsValid() && errors.Is(err, ErrNoRoute):
		return nil, fmt.Errorf("the peer that %s stands for has ended, or lost its way to the others: %w", standsFor, ErrNoRoute)
	case err != nil:
		return nil, err
	case !standsFor.IsValid():
		c.know(addr)
	}
	return m.Conn, nil
}

// direct returns the route that dials an address. Without proof it is one of several guesses, and
// gets less time.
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

// know remembers a member that has answered, as a relay for later.
func (c *Client) know(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	others := slices.DeleteFunc(slices.Clone(c.members), func(a string) bool { return a == addr })
	c.members = append([]string{addr}, others[:min(len(others), maxMembers-1)]...)
}

// routes returns how a peer may be reached that can only dial outwards.
func (c *Client) routes(to netip.AddrPort) (all []route) {
	for _, host := range ownAddrs() {
		all = append(all, c.direct(netip.AddrPortFrom(host, to.Port()).String(), false))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, member := range c.members {
		all = append(all, route{proof: true, open: func(ctx context.Context) (net.Conn, error) {
			m, err := c.direct(member, false).greet(ctx, c.self, hello.Relay)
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

// ownAddrs returns the addresses of this host, loopback first.
func ownAddrs() []netip.Addr {
	own := []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})}
	all, err := net.InterfaceAddrs()
	if err != nil {
		return own
	}
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			own = append(own, p.Addr())
		}
	}
	return own
}

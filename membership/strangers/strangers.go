// Package strangers protects a listener from connections that have not authenticated yet
// ("strangers"): it bounds the file descriptors and the log lines that they can consume.
//
// This package serves ringrun itself. Training programs do not need to import it.
package strangers

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"sync"
)

// A Crowd is the set of a listener's unauthenticated connections. It admits every new connection,
// and when over a limit evicts the oldest one of the source address that has the most. A real peer
// authenticates within a round trip, so it gets through despite thousands of idle connections,
// unless a Crowd's worth of them arrive within that round trip. Then it retries.
type Crowd struct {
	limits  Limits
	reports *reports

	mu      sync.Mutex // guards the fields below
	total   int
	sources map[netip.Prefix][]*Stranger // oldest first
}

// Limits bounds the number of unauthenticated connections.
type Limits struct {
	Total  int // default 256
	Source int // from one address, or one /64 of IPv6; default 128
}

// New returns an empty Crowd. report, if not nil, gets a log line about refused connections, at
// most one per minute; it must not block.
func New(limits Limits, report func(line string)) *Crowd {
	limits.Total = cmp.Or(limits.Total, 256)
	limits.Source = cmp.Or(limits.Source, 128)
	return &Crowd{limits: limits, reports: newReports(report), sources: map[netip.Prefix][]*Stranger{}}
}

// NoHello is why most strangers are refused.
const NoHello = "no valid hello"

// A Stranger is one connection in a Crowd.
type Stranger struct {
	conn   net.Conn
	crowd  *Crowd
	source netip.Prefix
}

// Enter adds a connection, and may close another one to make room. The caller must call Leave when
// the handshake has succeeded or failed.
func (c *Crowd) Enter(conn net.Conn) *Stranger {
	s := &Stranger{conn: conn, crowd: c, source: sourceOf(conn.RemoteAddr())}
	c.mu.Lock()
	c.sources[s.source] = append(c.sources[s.source], s)
	c.total++
	out := c.evict(s.source)
	c.mu.Unlock()
	if out != nil {
		out.conn.Close() // its handshake fails, and its owner calls Leave
		c.reports.add(out.source, NoHello)
	}
	return s
}

// evict removes and returns a connection if a limit is exceeded. It is called with c.mu held.
func (c *Crowd) evict(newest netip.Prefix) *Stranger {
	from := newest
	switch {
	case len(c.sources[newest]) > c.limits.Source:
	case c.total > c.limits.Total:
		for source, all := range c.sources {
			if len(all) > len(c.sources[from]) {
				from = source
			}
		}
	default:
		return nil
	}
	s := c.sources[from][0]
	c.remove(s)
	return s
}

// remove removes s if it is present. It is called with c.mu held.
func (c *Crowd) remove(s *Stranger) {
	all := c.sources[s.source]
	i := slices.Index(all, s)
	if i < 0 {
		return
	}
	c.total--
	c.sources[s.source] = slices.Delete(all, i, i+1)
	if len(all) == 1 {
		delete(c.sources, s.source)
	}
}

// Leave removes the connection from its Crowd. If it was refused, why is a short printable reason
// for the log. why is empty if it authenticated or just closed, as a peer that cancels a dial does.
func (s *Stranger) Leave(why string) {
	s.crowd.mu.Lock()
	s.crowd.remove(s)
	s.crowd.mu.Unlock()
	if why != "" {
		s.crowd.reports.add(s.source, why)
	}
}

// Len returns the number of connections in the Crowd.
func (c *Crowd) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.total
}

// Close logs the pending refusals, and stops logging.
func (c *Crowd) Close() { c.reports.close() }

// sourceOf returns the source that the limits apply to: the IPv4 address or the IPv6 /64. It is
// zero for a connection without an IP address, which comes from this host.
func sourceOf(a net.Addr) netip.Prefix {
	t, ok := a.(*net.TCPAddr)
	if !ok {
		return netip.Prefix{}
	}
	ip := t.AddrPort().Addr().Unmap().WithZone("")
	bits := ip.BitLen()
	if ip.Is6() {
		bits = 64
	}
	p, _ := ip.Prefix(bits) // none for an invalid address
	return p
}

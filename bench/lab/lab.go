// Package lab simulates an internet for tests and ringbench. Hosts are network namespaces, grouped in sites
// (local networks). Each site is behind a gate (a NAT or firewall) and a line (an uplink with delay, rate
// limit and loss). Routing, gates and lines are code in this process.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// A typical use:
//
//	world := lab.New()
//	defer world.Close()
//	server, err := world.Internet.Site(lab.Gate{}, slow.Line{}).Host()
//	home := world.Internet.Site(cone, slow.Line{RTT: 80 * time.Millisecond, Rate: 50e6 / 8, Loss: 0.01})
//	laptop, err := home.Host()
//	err = laptop.Do(cmd.Start)
//
// No packet reaches the real network. The package needs Linux with /dev/net/tun; see Enter for users
// other than root.
package lab

import (
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring/slow"
)

// A Net is a simulated internet with all its sites and hosts.
type Net struct {
	Internet *Site

	mu    sync.Mutex
	parts []interface{ close() }
}

// New returns an empty Net.
func New() *Net {
	n := &Net{}
	n.Internet = &Site{net: n, gates: newNAT(Gate{IPv6: true}), inside: map[netip.Addr]place{}}
	return n
}

// keep registers a part to be closed by Close.
func (n *Net) keep(part interface{ close() }) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.parts = append(n.parts, part)
}

// Close ends all lines and interfaces.
func (n *Net) Close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for len(n.parts) > 0 {
		last := len(n.parts) - 1
		n.parts[last].close()
		n.parts = n.parts[:last]
	}
}

// Cut drops all packets between the left and the right hosts until heal is called. It filters
// by the hosts' own addresses, so it works only between hosts with no NAT between them.
func Cut(left, right []*Host) (heal func()) {
	change := func(by int) {
		for _, a := range left {
			for _, b := range right {
				a.block(b, by)
				b.block(a, by)
			}
		}
	}
	change(1)
	return func() { change(-1) }
}

// block adds to the number of cuts between this host and another one.
func (h *Host) block(other *Host, by int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.blocked[other.Addr] += by
	h.blocked[other.Addr6] += by
}

// A Site is a local network of hosts, behind a Gate and a line. Sites nest: outside of each is
// another one, up to the internet.
type Site struct {
	net      *Net
	outside  *Site // nil: this is the internet
	gates    *nat
	up, down *wire
	number   int // its number within the outer site; part of its addresses

	mu     sync.RWMutex
	inside map[netip.Addr]place
	hosts  int // counts the hosts ever created in it
	sites  int
}

// A place is where a packet can be delivered: a Host, or a Site behind an address.
type place interface{ take(packet []byte) }

// routeOutbound routes a packet sent from inside the site: to a local destination, or out through the gate.
func (s *Site) routeOutbound(packet []byte) {
	h, ok := parse(packet)
	if !ok {
		return
	}
	if to := s.at(h.dst.Addr()); to != nil {
		to.take(packet)
		return
	}
	if s.outside == nil || s.gates.translates(h.src.Addr()) && h.ports == 0 {
		return // no such address, or no ports for the NAT to translate
	}
	if s.gates.Filters {
		if outer := s.gates.mapOutbound(h, time.Now()); outer != h.src {
			h.setSource(packet, outer)
		}
	}
	if s.outside.at(h.dst.Addr()) == place(s) { // addressed to the site's own external address
		if s.gates.Hairpin {
			s.routeInbound(packet)
		}
		return
	}
	s.up.send(packet)
}

// take queues a packet from outside on the site's downlink.
func (s *Site) take(packet []byte) { s.down.send(packet) }

// routeInbound passes an inbound packet through the gate, and delivers it if the gate admits it.
func (s *Site) routeInbound(packet []byte) {
	h, ok := parse(packet)
	if !ok {
		return
	}
	if s.gates.Filters {
		inner, ok := s.gates.mapInbound(h, time.Now())
		if !ok {
			return
		}
		if inner != h.dst {
			h.setTarget(packet, inner)
		}
	}
	if to := s.at(h.dst.Addr()); to != nil {
		to.take(packet)
	}
}

func (s *Site) at(a netip.Addr) place {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.inside[a]
}

// setRoute makes a place reachable by an address in this site; nil frees the address.
func (s *Site) setRoute(a netip.Addr, p place) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p == nil {
		delete(s.inside, a)
	} else {
		s.inside[a] = p
	}
}

// Site makes a site in this one.
func (s *Site) Site(g Gate, l slow.Line) *Site {
	if g.Layers > 1 { // double NAT: the carrier's gate with the line, then the home's
		outer := g
		outer.Layers = 0
		g.Layers--
		return s.Site(outer, l).Site(g, slow.Line{})
	}
	in := &Site{net: s.net, outside: s, gates: newNAT(g), inside: map[netip.Addr]place{}, number: s.next()}
	in.up, in.down = newWire(l, s.routeOutbound), newWire(l, in.routeInbound)
	if g.Translates {
		in.gates.renumber(in.outer(1))
		s.register(in.outer(1), in)
	}
	s.net.keep(in)
	return in
}

func (s *Site) next() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sites++
	return s.sites
}

// Renumber gives a site behind a NAT a new external address, as when its uplink reconnects.
// Existing connections with the outside break.
func (s *Site) Renumber() {
	next := s.outside.next()
	s.mu.Lock()
	before := s.outer(1)
	s.number = next
	now := s.outer(1)
	s.mu.Unlock()
	s.outside.register(before, nil)
	s.gates.renumber(now)
	s.outside.register(now, s)
}

// SetQueue sets the length of the queues on the site's line: a packet that would wait for longer than d
// is dropped. The default is 100 ms. The site must not be the internet, or be behind several NATs.
func (s *Site) SetQueue(d time.Duration) {
	for _, w := range []*wire{s.up, s.down} {
		w.mu.Lock()
		w.limit = d
		w.mu.Unlock()
	}
}

// mtu returns 1500 if a simulated line lies between the site and the internet, so that loss hits packets
// of realistic size. Otherwise it returns nearly the maximum, since this process pays per packet.
func (s *Site) mtu() int {
	for ; s.outside != nil; s = s.outside {
		if s.up.line != (slow.Line{}) {
			return 1500
		}
	}
	return 65000
}

func (s *Site) close() {
	s.up.close()
	s.down.close()
}

// The address plan (N is the site's number, H the host's):
//
//	198.18.N.H       public hosts; H = 1 is the external address of a NAT
//	192.168.1.H      hosts behind a NAT, the same in every such site
//	100.64.N.H       between the two NATs of a carrier
//	2001:db8:P:N::H  hosts with IPv6; P is the number of the outer site

// firstHost is the number of the first host in its site.
const firstHost = 10

// addresses allocates the addresses of the next host, with their prefixes. six is the
// zero value if the site has no IPv6.
func (s *Site) addresses() (four, six netip.Prefix, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := firstHost + s.hosts
	if n > 254 || s.number > 255 {
		return four, six, fmt.Errorf("no address is left: a site can contain at most %d hosts and 255 other sites", 255-firstHost)
	}
	s.hosts++
	a := s.outer(byte(n))
	if s.gates.Translates {
		a = netip.AddrFrom4([4]byte{192, 168, 1, byte(n)})
	}
	if s.gates.IPv6 {
		b := [16]byte{0: 0x20, 1: 0x01, 2: 0x0d, 3: 0xb8, 7: byte(s.number), 15: byte(n)}
		if s.outside != nil {
			b[5] = byte(s.outside.number)
		}
		six = subnet(netip.AddrFrom16(b))
	}
	return subnet(a), six, nil
}

// outer returns the address with this host number in the subnet that the outer site assigns to s.
func (s *Site) outer(host byte) netip.Addr {
	if s.outside != nil && s.outside.gates.Translates {
		return netip.AddrFrom4([4]byte{100, 64, byte(s.number), host})
	}
	return netip.AddrFrom4([4]byte{198, 18, byte(s.number), host})
}

// subnet is an address with the size of the network around it.
func subnet(a netip.Addr) netip.Prefix {
	if a.Is4() {
		return netip.PrefixFrom(a, 24)
	}
	return netip.PrefixFrom(a, 64)
}

// register makes a place reachable by an address, in this site and in the outer sites up to the
// first NAT that translates the address. A nil place frees the address.
func (s *Site) register(a netip.Addr, p place) {
	s.setRoute(a, p)
	if s.outside == nil || s.gates.translates(a) {
		return
	}
	if p != nil {
		p = s
	}
	s.outside.register(a, p)
}

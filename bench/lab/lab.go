// Package lab simulates an internet for tests and ringbench: hosts in network namespaces, behind
// NATs, firewalls and slow lines, all of which are code in this process.
//
//	world := lab.New()
//	defer world.Close()
//	server, err := world.Internet.Site(lab.Gate{}, slow.Line{}).Host()
//	home := world.Internet.Site(cone, slow.Line{RTT: 80 * time.Millisecond, Rate: 50e6 / 8, Loss: 0.01})
//	laptop, err := home.Host()
//	err = laptop.Do(cmd.Start)
//
// Nothing leaves it: the only way out of a host is through this process. What it takes
// is Linux with /dev/net/tun; see Enter for users who are not root.
package lab

import (
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring/slow"
)

// A Net is all sites and hosts of one laboratory.
type Net struct {
	Internet *Site

	mu    sync.Mutex
	parts []interface{ close() }
}

// New returns an internet with nobody in it.
func New() *Net {
	n := &Net{}
	n.Internet = &Site{net: n, gates: newNAT(Gate{IPv6: true}), inside: map[netip.Addr]place{}}
	return n
}

// keep remembers what is to be closed.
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

// Cut lets nothing pass between two sides until heal is called. It knows hosts by the
// addresses in their sites, so that it is for those between whom nothing translates.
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
	number   int // among the sites of its outside

	mu     sync.RWMutex
	inside map[netip.Addr]place
	hosts  int // that were ever made in it
	sites  int
}

// A place is where a packet can be delivered: a Host, or a Site behind an address.
type place interface{ take(packet []byte) }

// leave takes a packet that a host of the site, or a site in it, sends.
func (s *Site) leave(packet []byte) {
	h, ok := parse(packet)
	if !ok {
		return
	}
	if to := s.at(h.dst.Addr()); to != nil {
		to.take(packet)
		return
	}
	if s.outside == nil || s.gates.translates(h.src.Addr()) && h.ports == 0 {
		return // nobody is there, or a gate cannot translate it
	}
	if s.gates.Filters {
		if outer := s.gates.leaves(h, time.Now()); outer != h.src {
			h.setSource(packet, outer)
		}
	}
	if s.outside.at(h.dst.Addr()) == place(s) { // to the site's own address outside
		if s.gates.Hairpin {
			s.enter(packet)
		}
		return
	}
	s.up.send(packet)
}

// take takes a packet from outside.
func (s *Site) take(packet []byte) { s.down.send(packet) }

// enter lets a packet from outside in, if it may.
func (s *Site) enter(packet []byte) {
	h, ok := parse(packet)
	if !ok {
		return
	}
	if s.gates.Filters {
		inner, ok := s.gates.enters(h, time.Now())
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

// settle makes a place reachable by an address in this site; nil frees the address.
func (s *Site) settle(a netip.Addr, p place) {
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
	if g.Layers > 1 { // the carrier's gate with the line, and the home's
		outer := g
		outer.Layers = 0
		g.Layers--
		return s.Site(outer, l).Site(g, slow.Line{})
	}
	in := &Site{net: s.net, outside: s, gates: newNAT(g), inside: map[netip.Addr]place{}, number: s.next()}
	in.up, in.down = newWire(l, s.leave), newWire(l, in.enter)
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

// Renumber gives a site that translates another address outside, as when its line is
// dialled anew: whoever was in touch with its hosts no longer is.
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

// mtu is the size of packets: as usual, if a line is to lose some and to let others pass,
// otherwise as large as can be, because each costs this process the same.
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

// Who has which address:
//
//	198.18.N.H       hosts that the internet reaches, and at H = 1 gates that translate
//	192.168.1.H      hosts behind such a gate: in all homes the same
//	100.64.N.H       what is between the two gates of a carrier
//	2001:db8:P:N::H  hosts with IPv6; P is the site around theirs

// firstHost is the number of the first host in its site.
const firstHost = 10

// addresses returns those of the next host, with the networks that they are in; six is the
// zero value where there is no IPv6.
func (s *Site) addresses() (four, six netip.Prefix, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := firstHost + s.hosts
	if n > 254 || s.number > 255 {
		return four, six, fmt.Errorf("no address is left: a site has %d hosts at most, and another one 255 sites", 255-firstHost)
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

// outer is an address that the outside gives to the site.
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

// register makes a place reachable by an address, here and as far out as nothing
// translates it. A nil place frees the address.
func (s *Site) register(a netip.Addr, p place) {
	s.settle(a, p)
	if s.outside == nil || s.gates.translates(a) {
		return
	}
	if p != nil {
		p = s
	}
	s.outside.register(a, p)
}

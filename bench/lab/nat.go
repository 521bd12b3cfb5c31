package lab

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring/slow"
)

// This file has what a packet passes between a Site and its outside: the NAT or firewall (Gate, nat),
// which rewrites IP headers, and the line that delays and drops it (wire).

// A Gate describes the NAT or firewall between a site and the rest of the world.
type Gate struct {
	Name       string
	Translates bool      // hosts share one external IPv4 address; otherwise they keep their own
	Filters    bool      // inbound packets pass only after an outbound packet, as Filter specifies
	Mapping    Dependent // which parts of the destination select the external port
	Filter     Dependent // which parts of an inbound packet's source must match an earlier destination
	Hairpin    bool      // hosts of the site can reach each other by their external addresses
	IPv6       bool      // hosts also have IPv6 addresses, which nothing translates
	Layers     int       // number of such gates in series; 0 means 1
}

// Dependent says which parts of a remote endpoint a gate's mapping or filtering depends on, as in RFC 4787.
type Dependent int

const (
	Nothing     Dependent = iota // endpoint-independent
	Address                      // address-dependent
	AddressPort                  // address- and port-dependent
)

// of returns remote with the parts that do not matter zeroed.
func (d Dependent) of(remote netip.AddrPort) netip.AddrPort {
	switch d {
	case Nothing:
		return netip.AddrPort{}
	case Address:
		return netip.AddrPortFrom(remote.Addr(), 0)
	}
	return remote
}

// Gates returns the common kinds of gates in homes, offices and carrier networks.
func Gates() []Gate {
	return []Gate{
		{Name: "public"},
		{Name: "firewall", Filters: true, Filter: AddressPort},
		{Name: "cone", Translates: true, Filters: true, Hairpin: true},
		{Name: "restricted", Translates: true, Filters: true, Filter: Address, Hairpin: true},
		{Name: "port", Translates: true, Filters: true, Filter: AddressPort, Hairpin: true},
		{Name: "nohairpin", Translates: true, Filters: true, Filter: AddressPort},
		{Name: "symmetric", Translates: true, Filters: true, Mapping: AddressPort, Filter: AddressPort},
		{Name: "carrier", Translates: true, Filters: true, Filter: AddressPort, Hairpin: true, Layers: 2},
	}
}

// GateNamed returns the one of Gates with this name.
func GateNamed(name string) (Gate, error) {
	var names []string
	for _, g := range Gates() {
		if g.Name == name {
			return g, nil
		}
		names = append(names, g.Name)
	}
	return Gate{}, fmt.Errorf("%q, expected one of %s", name, strings.Join(names, ", "))
}

// mappingTimeout is the timeout of an unused mapping or filter entry.
const mappingTimeout = 2 * time.Minute

// A nat is a Gate with its table of mappings.
type nat struct {
	Gate

	mu    sync.Mutex
	out   map[flow]*mapping
	in    map[endpoint]*mapping // by the endpoint outside
	outer netip.Addr            // the address outside, for IPv4
}

type endpoint struct {
	proto byte
	netip.AddrPort
}

// A flow is the key of a mapping.
type flow struct {
	inner  endpoint
	remote netip.AddrPort // reduced by Gate.Mapping
}

// A mapping is an entry of the NAT table: the external endpoint of a flow.
type mapping struct {
	flow
	outer   endpoint
	allowed map[netip.AddrPort]time.Time // remote endpoints that may send in, with the time of last use
	used    time.Time
}

func newNAT(g Gate) *nat {
	return &nat{Gate: g, out: map[flow]*mapping{}, in: map[endpoint]*mapping{}}
}

// mapOutbound returns the external source endpoint for an outbound packet, and allows replies from its destination.
func (n *nat) mapOutbound(h header, now time.Time) netip.AddrPort {
	n.mu.Lock()
	defer n.mu.Unlock()
	f := flow{endpoint{h.proto, h.src}, n.Mapping.of(h.dst)}
	m := n.out[f]
	if m == nil || now.Sub(m.used) > mappingTimeout {
		n.forget(m)
		m = &mapping{flow: f, outer: n.choose(f.inner), allowed: map[netip.AddrPort]time.Time{}}
		n.out[f], n.in[m.outer] = m, m
	}
	m.used = now
	m.allowed[n.Filter.of(h.dst)] = now
	return m.outer.AddrPort
}

// mapInbound returns the internal destination of an inbound packet, and whether the filter admits it.
func (n *nat) mapInbound(h header, now time.Time) (inner netip.AddrPort, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	m := n.in[endpoint{h.proto, h.dst}]
	if m == nil || now.Sub(m.used) > mappingTimeout {
		return inner, false
	}
	sent, ok := m.allowed[n.Filter.of(h.src)]
	if !ok || now.Sub(sent) > mappingTimeout {
		return inner, false
	}
	m.used, m.allowed[n.Filter.of(h.src)] = now, now
	return m.inner.AddrPort, true
}

// choose returns a free external endpoint. It preserves the port if that is free and the
// mapping is endpoint-independent; otherwise it picks a random port.
func (n *nat) choose(inner endpoint) endpoint {
	if !n.translates(inner.Addr()) {
		return inner
	}
	e := endpoint{inner.proto, netip.AddrPortFrom(n.outer, inner.Port())}
	for n.Mapping != Nothing || n.in[e] != nil {
		e.AddrPort = netip.AddrPortFrom(n.outer, uint16(1024+rand.IntN(1<<16-1024)))
		if n.in[e] == nil {
			break
		}
	}
	return e
}

// translates reports whether the gate translates the address a.
func (n *nat) translates(a netip.Addr) bool { return n.Translates && a.Is4() }

func (n *nat) forget(m *mapping) {
	if m != nil {
		delete(n.out, m.flow)
		delete(n.in, m.outer)
	}
}

// renumber sets the gate's external address and drops all mappings.
func (n *nat) renumber(outer netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.outer = outer
	clear(n.out)
	clear(n.in)
}

const (
	protoTCP = 6
	protoUDP = 17
)

// A header holds the protocol and endpoints of an IP packet.
type header struct {
	proto    byte
	src, dst netip.AddrPort // port 0 where there is none
	ports    int            // offset of the ports in the packet; 0 if it has none
}

// parse parses the header of an IPv4 or IPv6 packet.
func parse(b []byte) (h header, ok bool) {
	if len(b) == 0 {
		return h, false
	}
	switch b[0] >> 4 {
	case 4:
		return parse4(b)
	case 6:
		return parse6(b)
	}
	return h, false
}

func parse4(b []byte) (h header, ok bool) {
	size := int(b[0]&15) * 4
	if size < 20 || len(b) < size {
		return h, false
	}
	src, dst := netip.AddrFrom4([4]byte(b[12:16])), netip.AddrFrom4([4]byte(b[16:20]))
	h = header{proto: b[9], src: netip.AddrPortFrom(src, 0), dst: netip.AddrPortFrom(dst, 0)}
	if fragment := binary.BigEndian.Uint16(b[6:]) & 0x3fff; fragment == 0 {
		h.readPorts(b, size)
	}
	return h, true
}

func parse6(b []byte) (h header, ok bool) {
	if len(b) < 40 {
		return h, false
	}
	src, dst := netip.AddrFrom16([16]byte(b[8:24])), netip.AddrFrom16([16]byte(b[24:40]))
	h = header{proto: b[6], src: netip.AddrPortFrom(src, 0), dst: netip.AddrPortFrom(dst, 0)}
	h.readPorts(b, 40)
	return h, true
}

func (h *header) readPorts(b []byte, at int) {
	least := map[byte]int{protoTCP: 20, protoUDP: 8}[h.proto]
	if least == 0 || len(b) < at+least {
		return
	}
	h.ports = at
	h.src = netip.AddrPortFrom(h.src.Addr(), binary.BigEndian.Uint16(b[at:]))
	h.dst = netip.AddrPortFrom(h.dst.Addr(), binary.BigEndian.Uint16(b[at+2:]))
}

// setSource writes another source into an IPv4 packet that has ports.
func (h *header) setSource(b []byte, to netip.AddrPort) {
	h.rewrite(b, 12, h.ports, to)
	h.src = to
}

// setTarget is setSource for the destination.
func (h *header) setTarget(b []byte, to netip.AddrPort) {
	h.rewrite(b, 16, h.ports+2, to)
	h.dst = to
}

// rewrite replaces the address and port at the given offsets, and updates the IP and transport checksums.
func (h *header) rewrite(b []byte, addr, port int, to netip.AddrPort) {
	next := to.Addr().As4()
	at := h.ports + 16 // the checksum of TCP
	if h.proto == protoUDP {
		at = h.ports + 6
	}
	sum := b[at : at+2]
	summed := h.proto != protoUDP || sum[0]|sum[1] != 0 // the UDP checksum is optional
	was := binary.BigEndian.Uint16(b[port:])
	if summed {
		updateChecksum(sum, was, to.Port())
	}
	binary.BigEndian.PutUint16(b[port:], to.Port())
	for i := 0; i < 4; i += 2 {
		was, is := binary.BigEndian.Uint16(b[addr+i:]), binary.BigEndian.Uint16(next[i:])
		updateChecksum(b[10:12], was, is)
		if summed {
			updateChecksum(sum, was, is)
		}
	}
	copy(b[addr:], next[:])
}

// updateChecksum adjusts a checksum for the change of one 16-bit word (RFC 1624).
func updateChecksum(sum []byte, was, is uint16) {
	s := uint32(^binary.BigEndian.Uint16(sum)) + uint32(^was) + uint32(is)
	s = s&0xffff + s>>16
	s = s&0xffff + s>>16
	binary.BigEndian.PutUint16(sum, ^uint16(s))
}

// maxBacklog is the default limit of a wire's backlog.
const maxBacklog = 100 * time.Millisecond

// A wire is one direction of a site's line.
type wire struct {
	next func([]byte) // where packets come out
	line slow.Line

	mu     sync.Mutex    // guards what follows
	free   time.Time     // when it finishes transmitting the queued packets
	limit  time.Duration // with a longer backlog, new packets are dropped
	closed bool
	queue  chan delayed
	done   chan struct{}
}

type delayed struct {
	packet []byte
	due    time.Time
}

func newWire(l slow.Line, next func([]byte)) *wire {
	w := &wire{next: next, line: l, limit: maxBacklog, queue: make(chan delayed, 1<<14), done: make(chan struct{})}
	go w.carry()
	return w
}

// send drops the packet or queues a copy of it. A Line describes the path between two sites that both
// have it. That path crosses two wires each way, so a wire applies a quarter of the RTT and about half the loss.
func (w *wire) send(packet []byte) {
	l := w.line
	if l == (slow.Line{}) {
		w.next(packet)
		return
	}
	if l.Loss > 0 && rand.Float64() > math.Sqrt(1-l.Loss) {
		return
	}
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.free.Before(now) {
		w.free = now
	}
	if w.closed || w.free.Sub(now) > w.limit {
		return
	}
	if l.Rate > 0 {
		w.free = w.free.Add(time.Duration(float64(len(packet)) / l.Rate * float64(time.Second)))
	}
	select {
	case w.queue <- delayed{bytes.Clone(packet), w.free.Add(l.RTT / 4)}:
	default:
	}
}

func (w *wire) carry() {
	defer close(w.done)
	for p := range w.queue {
		time.Sleep(time.Until(p.due))
		w.next(p.packet)
	}
}

func (w *wire) close() {
	w.mu.Lock()
	w.closed = true
	close(w.queue)
	w.mu.Unlock()
	<-w.done
}

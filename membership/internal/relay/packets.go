package relay

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
)

// Routing of gossip packets. Between dialable peers they are plain UDP. To or from a peer behind a
// NAT they get a routing header (type packet) and are forwarded by relays, the members to which that
// peer keeps connections.

// Send sends a gossip packet: over a kept connection if there is one, through relays if either end
// cannot be dialed, and else by UDP. It may be lost.
func (n *Network) Send(b []byte, to netip.AddrPort) error {
	if Virtual(to.Addr()) && !n.reaches(to.String()) {
		return nil
	}
	self := n.Addr()
	p := packet{hops: maxHops, to: to, from: self, via: self, data: b}
	if c := n.nextHop(to); c != nil {
		c.sendPacket(p)
		return nil
	}
	if n.outwards.Load() || n.routes.relayed(to) {
		n.forward(p)
		return nil
	}
	return n.transmit(b, to)
}

// nextHop returns the kept connection or tunnel to the peer with an address; nil: there is none.
func (n *Network) nextHop(to netip.AddrPort) *conn {
	if c := n.connTo(to); c != nil {
		return c
	}
	return n.Tunnels.to(to)
}

// transmit sends a packet directly, by UDP.
func (n *Network) transmit(b []byte, to netip.AddrPort) error {
	if !n.reaches(to.String()) {
		return nil
	}
	return n.port.Send(b, to)
}

// Forward handles a gossip message that wraps a packet to relay. It reports false for any other.
func (n *Network) Forward(message []byte) (taken bool) {
	if len(message) == 0 || message[0] != forwarded {
		return false
	}
	if p, err := parsePacket(bytes.Clone(message[1:])); err == nil {
		n.relayPacket(p)
	}
	return true
}

// relayPacket delivers a relayed packet that is for this peer, and forwards any other.
func (n *Network) relayPacket(p packet) {
	if p.via != p.from {
		n.routes.hint(p.from, p.via)
	}
	if p.to == n.Addr() {
		n.port.Deliver(p.data, p.from)
		return
	}
	p.via = n.Addr()
	if c := n.nextHop(p.to); c != nil {
		c.sendPacket(p)
		return
	}
	if p.hops > 0 && n.routes.id(p.to) != "" {
		p.hops--
		n.forward(p)
	}
}

// forward hands a packet to relays: over kept connections if this peer cannot be dialed, else
// wrapped in a gossip message.
func (n *Network) forward(p packet) {
	gossip := n.gossip.Load()
	if gossip == nil {
		return
	}
	through := n.routes.through(p.to)
	if n.outwards.Load() {
		var all []*conn
		for _, at := range through {
			if c := n.nextHop(at); c != nil && at != p.from {
				all = append(all, c)
			}
		}
		if len(all) == 0 {
			all = append(n.pool.list(), n.Tunnels.list()...)
		}
		for _, c := range all[:min(len(all), forwardCopies)] {
			c.sendPacket(p)
		}
		return
	}
	message := p.appendTo([]byte{forwarded})
	if !n.routes.relayed(p.to) {
		(*gossip).Tell(p.to.String(), message)
		return
	}
	// A message to a relay that needs relays itself would be wrapped again, perhaps without end.
	if dialable := slices.DeleteFunc(slices.Clone(through), n.routes.relayed); len(dialable) > 0 {
		through = dialable
	} else {
		for _, at := range through {
			if c := n.nextHop(at); c != nil && at != p.from {
				c.sendPacket(p)
				break
			}
		}
		return
	}
	turn := int(n.turn.Add(1) % (1 << 16))
	for i := range min(forwardCopies, len(through)) {
		(*gossip).Tell(through[(turn+i)%len(through)].String(), message)
	}
}

const (
	maxHops       = 3 // limit on the relays of one packet
	forwardCopies = 2 // relays that get a copy: one may just have lost its connection

	// forwarded is the first byte of a gossip message that wraps a packet to relay.
	forwarded = 'f'
)

// A packet is a gossip packet with a routing header.
type packet struct {
	hops uint8 // remaining hop limit
	to   netip.AddrPort
	from netip.AddrPort
	via  netip.AddrPort // the last relay, which is the route back to from
	data []byte
}

const (
	addrBytes  = 16 + 2
	packetHead = 1 + 3*addrBytes
)

var errPacket = errors.New("membership: invalid relayed packet")

// appendTo appends the packet in wire format.
func (p packet) appendTo(b []byte) []byte {
	b = append(b, p.hops)
	for _, a := range []netip.AddrPort{p.to, p.from, p.via} {
		b = appendAddr(b, a)
	}
	return append(b, p.data...)
}

// parsePacket is the inverse of appendTo. The data aliases b.
func parsePacket(b []byte) (packet, error) {
	if len(b) < packetHead {
		return packet{}, errPacket
	}
	p := packet{hops: b[0], data: b[packetHead:]}
	b = b[1:]
	for _, a := range []*netip.AddrPort{&p.to, &p.from, &p.via} {
		*a, b = cutAddr(b)
	}
	if p.to.Port() == 0 || p.from.Port() == 0 {
		return packet{}, errPacket
	}
	return p, nil
}

// appendAddr appends an address in 18 bytes. One that is not valid has port 0.
func appendAddr(b []byte, a netip.AddrPort) []byte {
	if !a.IsValid() {
		return append(b, make([]byte, addrBytes)...)
	}
	ip := a.Addr().As16()
	b = append(b, ip[:]...)
	return binary.BigEndian.AppendUint16(b, a.Port())
}

// cutAddr reads what appendAddr has written, at the beginning of b, and returns the rest.
func cutAddr(b []byte) (netip.AddrPort, []byte) {
	ip := netip.AddrFrom16([16]byte(b)).Unmap()
	return netip.AddrPortFrom(ip, binary.BigEndian.Uint16(b[16:])), b[addrBytes:]
}

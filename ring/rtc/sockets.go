package rtc

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/pion/transport/v2"
	"github.com/pion/transport/v2/stdnet"
)

// The network as pion sees it: which addresses this host has, and the sockets on them. Config.Local
// restricts both. pion would bind its sockets towards STUN and TURN servers to all addresses. A server
// on another network of the host would then report the address there, and ICE would use it.

// sockets is the network of one connection. It implements pion's transport.Net.
type sockets struct {
	*stdnet.Net
	own []netip.Addr // the only addresses to use, the preferred one first; nil: all

	wrap func(transport.UDPConn) transport.UDPConn // see Transport.wrapSocket

	mu   sync.Mutex
	open []socket
}

type socket interface{ SetWriteDeadline(time.Time) error }

// socketBytes is the receive buffer that we request; the system may grant less. The
// default holds about a hundred packets, and a sender on the same machine sends larger bursts.
const socketBytes = 4 << 20

func newSockets(local func() netip.Addr) (*sockets, error) {
	n, err := stdnet.NewNet() // lists the current network interfaces
	if err != nil {
		return nil, err
	}
	s := &sockets{Net: n}
	if local != nil {
		interfaces, err := n.Interfaces()
		if err != nil {
			return nil, err
		}
		s.own = ownAddresses(local(), interfaces)
	}
	return s, nil
}

// ownAddresses returns local and the addresses of the other IP family on its interface, public ones
// before private ones. It returns nil if local names no single address.
func ownAddresses(local netip.Addr, interfaces []*transport.Interface) []netip.Addr {
	local = local.Unmap().WithZone("")
	if !local.IsValid() || local.IsUnspecified() {
		return nil
	}
	var public, private []netip.Addr
	for _, i := range interfaces {
		addrs := addressesOf(i)
		if !slices.Contains(addrs, local) {
			continue
		}
		for _, a := range addrs {
			switch {
			case a.Is4() == local.Is4() || a.IsLoopback() != local.IsLoopback() || a.IsLinkLocalUnicast():
			case a.IsPrivate():
				private = append(private, a)
			default:
				public = append(public, a)
			}
		}
	}
	return slices.Concat([]netip.Addr{local}, public, private)
}

func addressesOf(i *transport.Interface) (all []netip.Addr) {
	addrs, _ := i.Addrs() // fails if there are none
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all = append(all, p.Addr().Unmap())
		}
	}
	return all
}

// Interfaces returns the addresses that become host candidates.
func (s *sockets) Interfaces() ([]*transport.Interface, error) {
	if s.own == nil {
		return s.Net.Interfaces()
	}
	i := transport.NewInterface(net.Interface{Name: "local", Flags: net.FlagUp})
	for _, a := range s.own {
		i.AddAddress(&net.IPAddr{IP: a.AsSlice()})
	}
	return []*transport.Interface{i}, nil
}

// ListenUDP opens the sockets of host candidates, and those towards STUN servers.
func (s *sockets) ListenUDP(network string, addr *net.UDPAddr) (transport.UDPConn, error) {
	if addr.IP == nil || addr.IP.IsUnspecified() {
		ip, err := s.source(network)
		if err != nil {
			return nil, err
		}
		addr = &net.UDPAddr{IP: ip, Port: addr.Port}
	}
	c, err := net.ListenUDP(network, addr)
	if err != nil {
		return nil, err
	}
	_ = c.SetReadBuffer(socketBytes) // a smaller buffer works too
	s.keep(c)
	if s.wrap != nil {
		return s.wrap(c), nil
	}
	return c, nil
}

// ListenPacket opens the sockets towards TURN servers.
func (s *sockets) ListenPacket(network, address string) (net.PacketConn, error) {
	addr, err := net.ResolveUDPAddr(network, address)
	if err != nil {
		return nil, err
	}
	return s.ListenUDP(network, addr)
}

// DialTCP connects to a TURN server.
func (s *sockets) DialTCP(network string, _, to *net.TCPAddr) (transport.TCPConn, error) {
	ip, err := s.source(network)
	if err != nil {
		return nil, err
	}
	c, err := s.Net.DialTCP(network, &net.TCPAddr{IP: ip}, to)
	if err != nil {
		return nil, err
	}
	s.keep(c)
	return c, nil
}

// DialUDP connects to a TURN server that speaks DTLS.
func (s *sockets) DialUDP(network string, _, to *net.UDPAddr) (transport.UDPConn, error) {
	ip, err := s.source(network)
	if err != nil {
		return nil, err
	}
	return s.Net.DialUDP(network, &net.UDPAddr{IP: ip}, to)
}

// keep notes a socket for expire.
func (s *sockets) keep(c socket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = append(s.open, c)
}

// expire makes writes fail after d. In an outage they may block, above all those to a TURN server
// over TCP, and pion writes before it closes a socket.
func (s *sockets) expire(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.open {
		_ = c.SetWriteDeadline(time.Now().Add(d)) // fails if c is closed already
	}
}

// source returns the address for a socket towards a server, or nil if the system may choose.
// pion reaches servers over IPv6 only where it names the network so.
func (s *sockets) source(network string) (net.IP, error) {
	if s.own == nil {
		return nil, nil
	}
	for _, a := range s.own {
		if a.Is6() == (network == "udp6") {
			return a.AsSlice(), nil
		}
	}
	return nil, fmt.Errorf("rtc: the interface of %s has no address for %s", s.own[0], network)
}

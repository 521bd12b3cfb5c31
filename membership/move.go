package membership

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/first"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
)

// What a peer does when its host loses the address that it listens at, as by DHCP, in another Wi-Fi
// or when a VPN dials anew. It listens at the host's new address, under the same port number. A peer
// that can only dial outwards needs no more, since its address in the view follows from its ID. Any
// other is in the view under an address that leads nowhere: members relay for it, so that it can
// vote and hear of its exclusion, and the Notice Moved asks the program to join again under a new ID.
//
// A peer that can only dial outwards keeps its ID and its rank only if it reconnects before the members give it up,
// which they may do after 10 s of silence.

// An ownAddress is the address of its host at which a port listens, or which it advertises if it
// listens at all of them.
type ownAddress struct {
	port     *port
	device   string // the network interface that had the first address; "": the address is not watched
	wildcard bool
	first    netip.AddrPort
	now      atomic.Pointer[netip.AddrPort]
}

const (
	addressInterval = 500 * time.Millisecond // between two looks at the host's addresses
	// displaceAfter is how long the address of a dialable peer must be missing. It often comes back,
	// and meanwhile the others go on without this peer if they can.
	displaceAfter = 3 * time.Second
)

// init records the first address. One that cannot change is not watched.
func (a *ownAddress) init(p *port, bound, advertised netip.AddrPort) {
	if a.port, a.wildcard = p, bound.Addr().IsUnspecified(); a.wildcard {
		bound = netip.AddrPortFrom(advertised.Addr(), bound.Port())
	}
	a.first = bound
	if a.now.Store(&bound); !bound.Addr().IsLoopback() {
		a.device = p.Addrs()[bound.Addr()]
	}
}

// watch follows the host to its new addresses until the port is shut down. It calls moved if this
// peer could be dialed before: at once, and with each new address.
func (a *ownAddress) watch(moved func(to netip.AddrPort)) {
	p, displaced := a.port, false
	for seen := time.Now(); a.device != "" && sleep(p.ctx, addressInterval); {
		was := *a.now.Load()
		if p.Has(was.Addr()) {
			seen = time.Now()
			continue
		}
		if !displaced && !relay.Virtual(p.relay.Addr().Addr()) {
			if time.Since(seen) < displaceAfter {
				continue
			}
			displaced = true
			p.log.Warn(was.Addr().String() + " is no longer an address of this host: this peer will rejoin as soon as the host has a new address")
			p.relay.Displace()
			moved(was)
		}
		to := a.successor(p.ctx)
		if to == was {
			continue
		}
		if !a.wildcard {
			if err := p.listenAlso(to); err != nil {
				p.log.Debug("gossip: cannot listen at the new address", zap.Error(err))
				continue
			}
		}
		a.now.Store(&to)
		p.log.Info("this host has another address", zap.Stringer("was", was), zap.Stringer("is", to))
		if p.relay.Move(to); displaced {
			moved(to)
		}
	}
}

// changeTo listens at another address of the host as well, and makes that the present one.
func (a *ownAddress) changeTo(ip netip.Addr) (netip.AddrPort, error) {
	if a.device == "" || a.wildcard {
		return netip.AddrPort{}, errors.New("this peer does not listen at one address of a network")
	}

	to := netip.AddrPortFrom(ip, a.first.Port())
	if !a.port.Has(ip) {
		return to, fmt.Errorf("%v is not an address of this host", ip)
	}
	if err := a.port.listenAlso(to); err != nil {
		return to, err
	}
	a.now.Store(&to)
	return to, nil
}

// movedAlong returns the new addresses of the other peers of this host, if it has moved. A peer may be excluded before
// it has reached any of them there.
func (a *ownAddress) movedAlong(addrs []string) (moved []string) {
	now := a.now.Load()
	if now == nil || *now == a.first {
		return nil
	}

	for _, text := range addrs {
		if old, err := netip.ParseAddrPort(text); err == nil && old.Addr() == a.first.Addr() && old != a.first {
			moved = append(moved, netip.AddrPortFrom(now.Addr(), old.Port()).String())
		}
	}
	return moved
}

// successor returns the present address if the host still has it. Otherwise it returns another one of
// the same network interface, or else the one from which a member is reached; if there is neither, the
// present one. So a peer never listens in a network that its run has nothing to do with.
func (a *ownAddress) successor(ctx context.Context) netip.AddrPort {
	was := *a.now.Load()
	if a.device == "" || a.port.Has(was.Addr()) {
		return was
	}
	var best netip.Addr
	for ip, device := range a.port.Addrs() {
		if device == a.device && ip.Is4() == was.Addr().Is4() && ip.IsGlobalUnicast() && (!best.IsValid() || ip.Less(best)) {
			best = ip
		}
	}
	if !best.IsValid() {
		best = a.source(ctx)
	}
	if !best.IsValid() {
		return was
	}
	return netip.AddrPortFrom(best, was.Port())
}

// source returns the address of this host from which a peer of the run answers, if any does.
func (a *ownAddress) source(ctx context.Context) netip.Addr {
	ctx, cancel := context.WithTimeout(ctx, foundTimeout)
	defer cancel()
	var ways []func(context.Context) (netip.Addr, error)
	for _, at := range a.port.relay.Contacts() {
		ways = append(ways, func(ctx context.Context) (netip.Addr, error) {
			c, err := a.port.Dial(ctx, at.String())
			if err != nil {
				return netip.Addr{}, err
			}
			defer c.Close()
			return relay.AddrPort(c.LocalAddr()).Addr(), hello.Within(ctx, c, func() error {
				_, err := a.port.self.Dial(c, hello.Probe)
				return err
			})
		})
	}
	if from, errs := (first.Race[netip.Addr]{}).Run(ctx, ways...); errs == nil {
		return from
	}
	return netip.Addr{}
}

// Bound returns the address at which this peer listens, or would if it started now: its host may
// have got another since. Finding that may take a moment. Bound may be called after Close.
func (n *Node) Bound(ctx context.Context) netip.AddrPort {
	p := n.gossip.port
	if p.own.wildcard {
		return relay.AddrPort(p.listener.Addr())
	}
	return p.own.successor(ctx)
}

// Has implements [Sockets]. It takes one request to the system, where Addrs takes one for each interface.
func (machine) Has(ip netip.Addr) bool {
	all, err := relay.HostAddrs()
	return err != nil || slices.Contains(all, ip)
}

// Addrs implements [Sockets].
func (machine) Addrs() map[netip.Addr]string {
	all := make(map[netip.Addr]string)
	devices, _ := net.Interfaces() // after an error there are none
	for _, device := range devices {
		addrs, _ := device.Addrs()
		for _, a := range addrs {
			all[ipOf(a)] = device.Name
		}
	}
	return all
}

// ipOf returns the address of a network interface without its prefix length; it is invalid on error.
func ipOf(a net.Addr) netip.Addr {
	p, _ := netip.ParsePrefix(a.String())
	return p.Addr()
}

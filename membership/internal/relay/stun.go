package relay

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pion/stun"
)

// A stunEndpoint is a STUN (RFC 8489) server and client on the gossip socket. Through it a peer
// behind a NAT learns its public address from other members, which it needs for WebRTC and to
// recognize peers behind the same NAT.
type stunEndpoint struct {
	send    func(b []byte, to netip.AddrPort)
	answers func(from netip.AddrPort, size int) bool // whether to answer a request of size bytes

	asking sync.Mutex // guards asked
	asked  map[[stun.TransactionIDSize]byte]chan netip.AddrPort
}

const (
	// longestAnswer is the size of the longest response. Shorter requests from unknown hosts are
	// ignored, so that nobody can amplify traffic with a forged sender.
	longestAnswer = headerBytes + 24 // an IPv6 address

	headerBytes = 20
	attrHead    = 4
	attrPadding = stun.AttrType(0x0026) // RFC 5780

	stunRetry      = 200 * time.Millisecond // between two questions
	stunTimeout    = time.Second            // for an answer
	maxSTUNServers = 4
)

// TakeSTUN handles a packet. It reports false if that is not STUN.
func (e *stunEndpoint) TakeSTUN(b []byte, from netip.AddrPort) bool {
	if !stun.IsMessage(b) {
		return false
	}
	var m stun.Message
	if stun.Decode(b, &m) != nil {
		return true
	}
	switch m.Type {
	case stun.BindingRequest:
		if !e.answers(from, len(b)) {
			return true
		}
		answer, err := stun.Build(stun.NewTransactionIDSetter(m.TransactionID), stun.BindingSuccess,
			&stun.XORMappedAddress{IP: from.Addr().AsSlice(), Port: int(from.Port())})
		if err == nil {
			e.send(answer.Raw, from)
		}
	case stun.BindingSuccess:
		var seen stun.XORMappedAddress
		if seen.GetFrom(&m) == nil {
			e.answered(m.TransactionID, AddrPort(&net.UDPAddr{IP: seen.IP, Port: seen.Port}))
		}
	}
	return true
}

func (e *stunEndpoint) answered(id [stun.TransactionIDSize]byte, seen netip.AddrPort) {
	e.asking.Lock()
	defer e.asking.Unlock()
	if answer := e.asked[id]; answer != nil {
		delete(e.asked, id)
		answer <- seen // there is room for one
	}
}

// askSTUN returns our address as the server at at sees it. It retransmits until ctx ends.
func (e *stunEndpoint) askSTUN(ctx context.Context, at netip.AddrPort) (seen netip.AddrPort, err error) {
	m, err := stun.Build(stun.TransactionID, stun.BindingRequest, stun.RawAttribute{
		Type: attrPadding, Value: make([]byte, longestAnswer-headerBytes-attrHead),
	})
	if err != nil {
		return seen, err
	}
	answer := make(chan netip.AddrPort, 1)
	e.asking.Lock()
	if e.asked == nil {
		e.asked = make(map[[stun.TransactionIDSize]byte]chan netip.AddrPort)
	}
	e.asked[m.TransactionID] = answer
	e.asking.Unlock()
	defer func() {
		e.asking.Lock()
		defer e.asking.Unlock()
		delete(e.asked, m.TransactionID)
	}()
	tick := time.NewTicker(stunRetry)
	defer tick.Stop()
	for {
		e.send(m.Raw, at)
		select {
		case seen := <-answer:
			return seen, nil
		case <-tick.C:
		case <-ctx.Done():
			return seen, context.Cause(ctx)
		}
	}
}

// A publicAddress is the part of a Network that knows how others see this peer.
type publicAddress struct {
	stunEndpoint
	net      *Network
	seen     atomic.Pointer[netip.AddrPort] // by STUN
	seenOnce sync.Once                      // closes observed
	observed chan struct{}                  // closed when seen is first set
}

func (a *publicAddress) init(n *Network) {
	a.net, a.observed = n, make(chan struct{})
	a.send, a.answers = func(b []byte, to netip.AddrPort) { n.transmit(b, to) }, a.mayAnswer
	a.seen.Store(new(netip.AddrPort))
}

// mayAnswer reports whether a STUN request is answered. Known peers, and hosts with a kept
// connection, have authenticated. Others are answered while this peer is a relay, or has not joined yet (members
// then check whether they reach it, perhaps from another of their addresses); and only if the
// answer is no longer than the request.
func (a *publicAddress) mayAnswer(from netip.AddrPort, size int) bool {
	known, needed := a.net.idOf(from) != "", false
	for _, c := range a.net.pool.list() {
		known = known || AddrPort(c.remote).Addr() == from.Addr()
		needed = needed || !c.ours
	}
	return known || size >= longestAnswer && (needed || a.net.gossip.Load() == nil)
}

// observe asks a member for this peer's public address, and stores it.
func (a *publicAddress) observe(at netip.AddrPort) {
	ctx, cancel := context.WithTimeout(a.net.ctx, stunTimeout)
	defer cancel()
	if seen, err := a.askSTUN(ctx, at); err == nil {
		a.seen.Store(&seen)
		a.seenOnce.Do(func() { close(a.observed) })
		a.net.pool.changed()
	}
}

// seenAt returns this peer's public address, or the zero address if it is not known yet.
func (a *publicAddress) seenAt() netip.AddrPort { return *a.seen.Load() }

// Observed returns the address at which the others see this peer's packets, and whether they
// reach it there.
func (a *publicAddress) Observed() (netip.AddrPort, bool) {
	if !a.net.outwards.Load() {
		return a.net.Addr(), true
	}
	select {
	case <-a.observed:
	case <-time.After(stunTimeout):
	case <-a.net.ctx.Done():
	}
	return a.seenAt(), false
}

// STUN returns the addresses of members that answer STUN: those with which this peer has a
// connection, and others that can be dialed.
func (a *publicAddress) STUN() (all []string) {
	add := func(at netip.AddrPort) {
		if at.IsValid() && !Virtual(at.Addr()) && len(all) < maxSTUNServers && !slices.Contains(all, at.String()) {
			all = append(all, at.String())
		}
	}
	kept := a.net.pool.list()
	slices.SortFunc(kept, func(a, b *conn) int { return strings.Compare(a.id, b.id) })
	for _, c := range kept {
		_, proven, _ := a.net.routes.about(c.id)
		add(proven)
	}
	members := a.net.pool.view()
	for _, id := range slices.Sorted(maps.Keys(members)) {
		if _, proven, _ := a.net.routes.about(id); id != a.net.Self.ID && !proven.IsValid() {
			add(members[id])
		}
	}
	return all
}

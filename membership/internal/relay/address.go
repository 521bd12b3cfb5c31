package relay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/first"
	"github.com/ringrun/ringrun/membership/internal/hello"
)

// Reachability check: a joining peer finds out whether others can dial it. It asks a member, and a
// few at other sites (subnets), to connect back. If one of them cannot, the peer
// takes a virtual address, derived from its ID, and keeps connections to members that relay for it.
// So it does if a firewall stands between it and a member of its own site.

// Locate runs the check against the member at an address, and sets this peer's address. A newcomer
// calls it before gossip starts. After an error nothing is set, since an address is for life.
func (n *Network) Locate(ctx context.Context, at string) error {
	to, _ := netip.ParseAddrPort(at)                            // a name gives no address
	if n.local() || Virtual(to.Addr()) && n.connTo(to) != nil { // that member has dialed us, so we are reachable
		return nil
	}
	asked, err := n.askMember(ctx, at)
	if err != nil {
		return err
	}
	answers := []reachAnswer{asked}
	if asked.Why == "" {
		answers = append(answers, n.askMembers(ctx, asked.Far)...)
	}
	reached, why := conclude(answers)
	if why == "" {
		why = n.findFirewall(ctx, asked)
	}
	if why == "" {
		if slices.ContainsFunc(answers, func(a reachAnswer) bool { return a.NoUDP }) {
			n.Logger.Warn(fmt.Sprintf("other hosts reach this peer by TCP, but not by UDP. Training works, but reacts more slowly when a peer is lost: allow UDP to %v in the firewall", reached))
		}
		n.address.Store(&reached)
		n.keepNattedOnly(answers)
		return nil
	}
	virtual := netip.AddrPortFrom(VirtualAddr(n.Self.ID), n.Listens.Port())
	n.address.Store(&virtual)
	n.switchToRelay(why)
	if to.IsValid() {
		n.running.Go(func() { n.observe(to) })
	}
	return nil
}

// Recheck repeats the check for a peer that is not being admitted. If a member cannot reach it,
// Recheck switches to relays and returns the reason.
func (n *Network) Recheck(ctx context.Context, members []string) (why string) {
	if n.outwards.Load() || n.local() {
		return ""
	}
	for _, at := range members {
		if a, err := n.askMember(ctx, at); err == nil && a.Why != "" {
			n.Logger.Warn("this peer was not admitted because a member of the group cannot reach it: from now on it uses other members as relays", zap.String("because", a.Why))
			n.switchToRelay(a.Why)
			return a.Why
		}
	}
	n.keepNattedOnly(nil)
	return ""
}

const (
	backTime = 2 * time.Second        // for a member to connect back by TCP, and again by UDP: both ends may be busy
	hideTime = 500 * time.Millisecond // the same by TCP for a newcomer behind a NAT, which probably lets nobody in
	askTime  = 6 * time.Second        // for the newcomer's whole request
	maxFar   = 3                      // members at other sites that are asked, and of its own that are dialed
)

// A reachQuestion requests the check. It is sent as JSON over a kept connection (conn.go).
type reachQuestion struct {
	At netip.AddrPort `json:"at"` // the address that the newcomer advertises
}

// A reachAnswer is a member's result of the check.
type reachAnswer struct {
	Self    netip.AddrPort   `json:"self"`             // the member's own advertised address
	Reached netip.AddrPort   `json:"reached,omitzero"` // where the newcomer has answered; zero: nowhere
	Why     string           `json:"why,omitempty"`    // why it was not reached
	NoUDP   bool             `json:"no_udp,omitempty"` // it has answered by TCP only
	Far     []netip.AddrPort `json:"far,omitempty"`    // other members to ask; see routes.otherSites
	Near    []netip.AddrPort `json:"near,omitempty"`   // members to dial; see routes.sameSite

	id     string // of the member
	natted bool   // it does not answer by UDP at Self: the newcomer reaches it at another address
}

// checkBack is the member's side of the check. from is the source address of the question.
func (n *Network) checkBack(ctx context.Context, id string, from netip.AddrPort, question []byte) []byte {
	var q reachQuestion
	a := reachAnswer{Self: n.Addr()}
	if err := json.Unmarshal(question, &q); err != nil || !q.At.IsValid() {
		a.Why = "it did not send its listening address"
	} else {
		a.Reached, a.Why = n.reachBack(ctx, id, q.At, netip.AddrPortFrom(from.Addr(), q.At.Port()))
		if a.Why == "" && !n.testUDP(ctx, a.Reached, backTime) {
			a.NoUDP = true
			if a.Reached != q.At { // something forwards the port, and may end before the peer does
				a.Reached, a.Why = netip.AddrPort{}, fmt.Sprintf("%s answers by TCP only, not by UDP", a.Reached)
			}
		}
		a.Far, a.Near = n.routes.otherSites(a.Self, q.At), n.routes.sameSite(a.Self, q.At)
	}
	if a.Why != "" {
		n.Logger.Info("gossip: a peer accepts no incoming connections, so other members relay for it", zap.String("peer", id), zap.String("because", a.Why))
	}
	b, err := json.Marshal(a)
	if err != nil {
		panic(err) // addresses and strings always encode
	}
	return b
}

// reachBack tries to reach a newcomer by TCP, at its advertised address and at its source address.
func (n *Network) reachBack(ctx context.Context, id string, listens, comes netip.AddrPort) (reached netip.AddrPort, why string) {
	patience := backTime
	if comes.Addr() != listens.Addr() {
		patience = hideTime
	}
	tcp, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var routes []route
	for _, at := range []netip.AddrPort{listens, comes} {
		if n.reaches(at.String()) && (at == listens || comes != listens) {
			routes = append(routes, route{at: at.String(), want: id})
		}
	}
	why = fmt.Sprintf("nobody answers at %s", listens)
	if comes != listens {
		why += fmt.Sprintf(", nor at %s", comes)
	}
	s, _, err := n.dialFirst(tcp, routes, hello.Probe)
	if err != nil {
		return reached, why
	}
	s.Close()
	return AddrPort(s.RemoteAddr()), ""
}

// otherSites returns the further members that a newcomer should ask: first those behind a NAT with
// a forwarded port, which it would not find by their gossip addresses; then one member of each site
// other than this peer's and the newcomer's.
func (r *routes) otherSites(self, newcomer netip.AddrPort) (all []netip.AddrPort) {
	hidden := r.behindNAT()
	for _, at := range hidden {
		if at.IsValid() {
			all = append(all, at)
		}
	}
	seen := map[netip.Prefix]bool{siteOf(self.Addr()): true, siteOf(newcomer.Addr()): true}
	for id, p := range r.all() {
		_, hides := hidden[id]
		if at := siteOf(p.addr.Addr()); !hides && !Virtual(p.addr.Addr()) && !seen[at] {
			seen[at] = true
			all = append(all, p.addr)
		}
	}
	return all[:min(len(all), maxFar)]
}

// sameSite returns a few dialable members of the newcomer's site, on other hosts than it and this peer.
func (r *routes) sameSite(self, newcomer netip.AddrPort) (all []netip.AddrPort) {
	seen := map[netip.Addr]bool{self.Addr(): true, newcomer.Addr(): true}
	for _, p := range r.all() {
		if ip := p.addr.Addr(); len(all) < maxFar && !seen[ip] && siteOf(ip) == siteOf(newcomer.Addr()) && len(p.meta.Through) == 0 {
			seen[ip] = true
			all = append(all, p.addr)
		}
	}
	return all
}

// findFirewall dials the members in a.Near. It names one that takes no connection from this peer, twice,
// although it answers through the member that was asked; else it returns "".
func (n *Network) findFirewall(ctx context.Context, a reachAnswer) (why string) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	var ways []func(context.Context) (string, error)
	for _, at := range a.Near {
		direct := route{at: at.String()}
		through := route{open: func(ctx context.Context) (net.Conn, error) { return n.dialThrough(ctx, a.id, at, 0) }}
		ways = append(ways, func(ctx context.Context) (string, error) {
			for _, by := range []route{direct, through, direct} {
				s, _, err := n.dialFirst(ctx, []route{by}, hello.Probe)
				if err == nil {
					s.Close()
				}
				if connects := err == nil || errors.Is(err, hello.ErrMute); connects != (by.open != nil) || ctx.Err() != nil {
					return "", ErrNoRoute // there is no firewall, or that member is dead
				}
			}
			return fmt.Sprintf("it reaches the member at %v only through %s", at, a.id), nil
		})
	}
	why, _ = first.Race[string]{}.Run(ctx, ways...)
	return why
}

// siteOf returns the prefix that the addresses of one site are likely to have in common.
func siteOf(a netip.Addr) netip.Prefix {
	bits := 48
	switch {
	case a.Is4() && a.IsPrivate():
		bits = 16
	case a.Is4():
		bits = 24
	}
	p, _ := a.Prefix(bits) // none for an invalid address
	return p
}

// local reports whether this peer listens on loopback, and so needs no check.
func (n *Network) local() bool { return n.Listens.Addr().IsLoopback() && n.Reach == nil }

// conclude returns the address at which all members reach this peer, or why it needs relays.
func conclude(answers []reachAnswer) (reached netip.AddrPort, why string) {
	why = "no member outside its own network can check whether it is reachable"
	for _, a := range answers {
		switch {
		case Virtual(a.Self.Addr()): // a neighbour behind the same NAT proves nothing
		case a.Why != "":
			return reached, a.Why
		case reached.IsValid() && reached != a.Reached:
			return reached, fmt.Sprintf("some members reach it at %s, others at %s", reached, a.Reached)
		default:
			reached, why = a.Reached, ""
		}
	}
	return reached, why
}

// askMember runs the check with one member, and tests whether that member is itself behind a NAT.
func (n *Network) askMember(ctx context.Context, at string) (a reachAnswer, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	c, err := n.pool.connect(ctx, "", []route{{at: at, proof: true}})
	if err != nil && !errors.Is(err, errCrossed) { // the member's own connection serves as well
		return a, err
	}
	question, err := json.Marshal(reachQuestion{At: n.Listens})
	if err != nil {
		return a, err
	}
	answer, err := c.ask(ctx, question)
	if err != nil {
		return a, err
	}
	if err := json.Unmarshal(answer, &a); err != nil {
		return a, fmt.Errorf("membership: cannot read the reply of %s on whether this peer is reachable: %w", c.id, err)
	}
	if a.id = c.id; a.Why == "" && !Virtual(a.Self.Addr()) {
		a.natted = !n.testUDP(ctx, a.Self, stunTimeout) && AddrPort(c.remote) != a.Self
	}
	return a, nil
}

// askMembers asks several members concurrently, and returns the answers that arrive.
func (n *Network) askMembers(ctx context.Context, members []netip.AddrPort) (all []reachAnswer) {
	var wg sync.WaitGroup
	var mu sync.Mutex // guards all
	for _, at := range members {
		wg.Go(func() {
			if a, err := n.askMember(ctx, at.String()); err == nil {
				mu.Lock()
				defer mu.Unlock()
				all = append(all, a)
			}
		})
	}
	wg.Wait()
	return all
}

// switchToRelay marks this peer as not dialable, and starts keeping connections to relays.
func (n *Network) switchToRelay(why string) {
	if n.outwards.Swap(true) {
		return
	}
	n.Logger.Info("this peer can only make outgoing connections, so other members relay for it. To be reached directly, it needs a port (RINGRUN_BIND) that is open in the firewall and that its router forwards under the same number",
		zap.String("because", why))
	n.pool.start()
}

// keepNattedOnly closes a dialable peer's connections after the check, except those to members that
// do not answer at their advertised address, such as a cloud machine behind a 1:1 NAT.
func (n *Network) keepNattedOnly(asked []reachAnswer) {
	for _, a := range asked {
		if a.natted {
			n.routes.markNatted(a.id)
		}
	}
	hidden := n.routes.behindNAT()
	for _, c := range n.pool.list() {
		if _, hides := hidden[c.id]; c.ours && !hides {
			c.close()
		}
	}
	if len(hidden) > 0 {
		n.pool.start()
	}
}

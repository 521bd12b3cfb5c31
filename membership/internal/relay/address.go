package relay

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"go.uber.org/zap"
)

// A newcomer asks the member through which it joins, and some at other places, to reach back.
// If one of them cannot, the newcomer goes by a virtual address, and keeps connections.
const (
	backTime = 2 * time.Second        // for a member to reach back by TCP, and again by UDP: both may be busy
	hideTime = 500 * time.Millisecond // the same where the newcomer is behind a router, which is not likely to let anybody in
	askTime  = 6 * time.Second        // for a newcomer to hear what came of all that
	maxFar   = 3                      // members at other places that are asked
)

// A locator finds out by which address the others reach this peer, and does the same for others.
type locator struct {
	net *Network
	echo

	mu     sync.Mutex     // guards the fields below
	seen   netip.AddrPort // from where our packets come, as a member says
	looked chan struct{}  // closed, and nil, when one has said it
}

func newLocator(n *Network) *locator {
	l := &locator{net: n, looked: make(chan struct{})}
	l.echo = echo{answers: l.mayAnswer, send: func(b []byte, to netip.AddrPort) { n.transmit(b, to) }}
	return l
}

// A reachQuestion is what a newcomer asks.
type reachQuestion struct {
	At netip.AddrPort `json:"at"` // where it listens, as it believes
}

// A reachAnswer is what a member has found.
type reachAnswer struct {
	Self    netip.AddrPort   `json:"self"`             // by which the others know this member
	Reached netip.AddrPort   `json:"reached,omitzero"` // where the newcomer has answered; none: nowhere
	Why     string           `json:"why,omitempty"`    // then
	Far     []netip.AddrPort `json:"far,omitempty"`    // of members at other places

	id   string // of the member
	deaf bool   // it does not answer by UDP where the others know it: that is not its address here
}

// checkBack answers a newcomer that asks, from some address, whether it is reached.
func (l *locator) checkBack(ctx context.Context, id string, from netip.AddrPort, question []byte) []byte {
	var q reachQuestion
	a := reachAnswer{Self: l.net.Addr()}
	if err := json.Unmarshal(question, &q); err != nil || !q.At.IsValid() {
		a.Why = "it does not say where it listens"
	} else {
		a.Reached, a.Why = l.back(ctx, id, q.At, netip.AddrPortFrom(from.Addr(), q.At.Port()))
		a.Far = l.net.routes.far(a.Self, q.At)
	}
	if a.Why != "" {
		l.net.Logger.Info("gossip: a peer can only dial outwards, members pass on what is for it", zap.String("peer", id), zap.String("because", a.Why))
	}
	b, err := json.Marshal(a)
	if err != nil {
		panic(err) // addresses and a text
	}
	return b
}

// back tries to reach a newcomer where it listens, and where it comes from.
func (l *locator) back(ctx context.Context, id string, listens, comes netip.AddrPort) (reached netip.AddrPort, why string) {
	patience := backTime
	if comes.Addr() != listens.Addr() {
		patience = hideTime
	}
	tcp, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var routes []route
	for _, at := range []netip.AddrPort{listens, comes} {
		if l.net.reaches(at.String()) && (at == listens || comes != listens) {
			routes = append(routes, route{at: at.String(), want: id})
		}
	}
	why = fmt.Sprintf("nobody answers at %s", listens)
	if comes != listens {
		why += fmt.Sprintf(", nor at %s", comes)
	}
	s, _, err := l.net.dialFirst(tcp, routes, hello.Probe)
	if err != nil {
		return reached, why
	}
	s.Close()
	at := AddrPort(s.RemoteAddr())
	udp, cancel := context.WithTimeout(ctx, backTime)
	defer cancel()
	if _, err := l.ask(udp, at); err != nil {
		return reached, fmt.Sprintf("%s answers by TCP only, not by UDP", at)
	}
	return at, ""
}

// far returns where members can be dialed that are neither where this one is nor where the
// newcomer is; and first of all, wherever they are, those that it would not find by the
// addresses that gossip has for them.
func (r *routes) far(self, newcomer netip.AddrPort) (all []netip.AddrPort) {
	hidden := r.behindNAT()
	for _, at := range hidden {
		if at.IsValid() {
			all = append(all, at)
		}
	}
	seen := map[netip.Prefix]bool{place(self.Addr()): true, place(newcomer.Addr()): true}
	for id, p := range r.all() {
		_, hides := hidden[id]
		if at := place(p.addr.Addr()); !hides && !Virtual(p.addr.Addr()) && !seen[at] {
			seen[at] = true
			all = append(all, p.addr)
		}
	}
	return all[:min(len(all), maxFar)]
}

// place returns what addresses of one place are likely to have in common.
func place(a netip.Addr) netip.Prefix {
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

// local reports whether only peers of this host are to reach this one.
func (l *locator) local() bool { return l.net.Listens.Addr().IsLoopback() && l.net.Reach == nil }

// Locate finds out, before gossip begins, whether the others reach this peer: at is a member of
// the group. An error says that this is not known: the address of a peer is for its whole life.
func (l *locator) Locate(ctx context.Context, at string) error {
	to, err := netip.ParseAddrPort(at)
	if l.local() || err == nil && Virtual(to.Addr()) && l.net.keptTo(to) != nil { // that one can only dial outwards, and has dialed this peer
		return nil
	}
	asked, err := l.askMember(ctx, at)
	if err != nil {
		return err
	}
	answers := []reachAnswer{asked}
	if asked.Why == "" {
		answers = append(answers, l.askMembers(ctx, asked.Far)...)
	}
	reached, why := conclude(answers)
	if why == "" {
		l.net.address.Store(&reached)
		l.reached(answers)
		return nil
	}
	stands := netip.AddrPortFrom(VirtualAddr(l.net.Self.ID), l.net.Listens.Port())
	l.net.address.Store(&stands)
	l.hidden(why)
	if to.IsValid() {
		l.net.running.Go(func() { l.observe(to) })
	}
	return nil
}

// Recheck asks members, as Locate did, whether they reach this peer, when it is not let in. It
// returns why not.
func (l *locator) Recheck(ctx context.Context, members []string) (why string) {
	if l.net.outwards.Load() || l.local() {
		return ""
	}
	for _, at := range members {
		if a, err := l.askMember(ctx, at); err == nil && a.Why != "" {
			l.net.Logger.Warn("a member does not reach this peer, which is why it is not let in: it keeps connections to members from now on", zap.String("because", a.Why))
			l.hidden(a.Why)
			return a.Why
		}
	}
	l.reached(nil)
	return ""
}

// conclude returns where all reach this peer, or why it is to keep connections.
func conclude(answers []reachAnswer) (reached netip.AddrPort, why string) {
	why = "no member at another place can say whether it is reached"
	for _, a := range answers {
		switch {
		case Virtual(a.Self.Addr()): // as little reached as we are
		case a.Why != "":
			return reached, a.Why
		case reached.IsValid() && reached != a.Reached:
			return reached, fmt.Sprintf("some reach it at %s, others at %s", reached, a.Reached)
		default:
			reached, why = a.Reached, ""
		}
	}
	return reached, why
}

// askMember asks one member.
func (l *locator) askMember(ctx context.Context, at string) (a reachAnswer, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	c, err := l.net.kept.connect(ctx, "", []route{{at: at, proof: true}})
	if err != nil {
		return a, err
	}
	question, err := json.Marshal(reachQuestion{At: l.net.Listens})
	if err != nil {
		return a, err
	}
	answer, err := c.ask(ctx, question)
	if err != nil {
		return a, err
	}
	if err := json.Unmarshal(answer, &a); err != nil {
		return a, fmt.Errorf("membership: what %s says about reaching this peer: %w", c.id, err)
	}
	if a.id = c.id; a.Why == "" && !Virtual(a.Self.Addr()) {
		ctx, cancel := context.WithTimeout(ctx, echoTime)
		defer cancel()
		_, err := l.ask(ctx, a.Self)
		a.deaf = err != nil
	}
	return a, nil
}

// askMembers asks several members, and returns what those say that answer.
func (l *locator) askMembers(ctx context.Context, members []netip.AddrPort) (all []reachAnswer) {
	var wg sync.WaitGroup
	var mu sync.Mutex // guards all
	for _, at := range members {
		wg.Go(func() {
			if a, err := l.askMember(ctx, at.String()); err == nil {
				mu.Lock()
				defer mu.Unlock()
				all = append(all, a)
			}
		})
	}
	wg.Wait()
	return all
}

// hidden lets this peer keep connections from now on, because others cannot reach it.
func (l *locator) hidden(why string) {
	if l.net.outwards.Swap(true) {
		return
	}
	l.net.Logger.Info("this peer can only dial outwards: members pass on what is for it. To be reached directly, it needs a port (RINGRUN_BIND) that firewalls let in and its router forwards under the same number",
		zap.String("because", why))
	l.net.kept.hold()
}

// reached keeps, of the connections of a peer that is reached, only those with members that do not
// answer where the others know them: a cloud machine, say, whose address outside is not its own.
func (l *locator) reached(asked []reachAnswer) {
	for _, a := range asked {
		if a.deaf {
			l.net.routes.hides(a.id)
		}
	}
	hidden := l.net.routes.behindNAT()
	for _, c := range l.net.kept.list() {
		if _, hides := hidden[c.id]; c.ours && !hides {
			c.close()
		}
	}
	if len(hidden) > 0 {
		l.net.kept.hold()
	}
}

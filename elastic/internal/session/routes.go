package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/rtc"
	"github.com/ringrun/ringrun/ring/tcp"
)

// This file records the route of each link of the transport "auto" (links.go). Routes explain themselves,
// for ringrun status and for error messages.

// The routes that a link can take, the best first.
const (
	bySHM    = "shm"    // both ends share memory
	byTCP    = "tcp"    // one end dials the other
	byRTC    = "rtc"    // WebRTC, where neither end can dial the other
	byMember = "member" // TCP, relayed by a peer that both ends reach
)

const noDialing = "neither end can dial the other by TCP; "

// A Route describes which route one link of this peer takes, and why.
type Route struct {
	Peer string `json:"peer"`
	From bool   `json:"from,omitempty"` // the link leads from Peer to this peer
	By   string `json:"by"`             // shm, tcp, rtc or member
	Via  string `json:"via,omitempty"`  // the peer that relays it, if this end knows
	Why  string `json:"why"`
}

// routeOf describes a link that this peer has dialed or accepted. tunnel is that between its ends.
func routeOf(l ring.Link, e ring.Edge, dialed bool, tunnel tunnelState) Route {
	to := Route{Peer: e.Peer, From: !dialed, By: bySHM, Why: "on one host"}
	overTCP, ok := l.(interface{ Path() tcp.Path })
	if !ok {
		return to
	}
	switch p := overTCP.Path(); {
	case p.Via == "" && membership.OnlyDialsOut(p.Addr): // the ends of a tunnel have such addresses
		to.By, to.Why = byRTC, noDialing+tunnel.path
	case p.Back && dialed:
		to.By, to.Why = byTCP, "opened from there: that end cannot be dialed"
	case p.Back:
		to.By, to.Why = byTCP, "opened from here, as this end cannot be dialed: "+p.Addr
	case p.Detour && dialed && p.Via == "":
		to.By, to.Why = byTCP, "at the port of its gossip: no other is open"
	case p.Detour:
		to.By, to.Via, to.Why = byMember, p.Via, noDialing+"WebRTC "+tunnel.String()
	case dialed:
		to.By, to.Why = byTCP, "dialed at "+p.Addr
	default:
		to.By, to.Why = byTCP, "dialed from "+p.Addr
	}
	return to
}

// A routeHistory records the route of each link of this peer, and the states of its tunnels.
type routeHistory struct {
	mu      sync.Mutex        // guards the fields below
	routes  map[linkKey]Route // of the newest links
	far     time.Duration     // the longest round trip of any link
	tunnels map[string]tunnelState
}

type linkKey struct {
	peer string
	from bool
}

// keep forgets all peers but these.
func (w *routeHistory) keep(peers map[string]meta) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.far = 0
	maps.DeleteFunc(w.routes, func(k linkKey, _ Route) bool { _, ok := peers[k.peer]; return !ok })
	maps.DeleteFunc(w.tunnels, func(id string, _ tunnelState) bool { _, ok := peers[id]; return !ok })
}

// note records the route of a link that has opened.
func (w *routeHistory) note(e ring.Edge, dialed bool, l ring.Link) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.routes == nil {
		w.routes = map[linkKey]Route{}
	}
	r := routeOf(l, e, dialed, w.tunnels[e.Peer])
	w.routes[linkKey{e.Peer, !dialed}] = r
	if s, ok := w.tunnels[e.Peer]; ok && r.By == byRTC && dialed {
		w.tunnels[e.Peer] = tunnelState{works: true, path: s.path}
	}
	if d, ok := l.(ring.Distant); ok {
		w.far = max(w.far, d.RTT())
	}
}

// find returns the route of the links to a peer, or from it.
func (w *routeHistory) find(peer string, from bool) (Route, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r, ok := w.routes[linkKey{peer, from}]
	return r, ok
}

// relayed returns the routes through a third peer.
func (w *routeHistory) relayed() (all []Route) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range w.routes {
		if r.By == byMember {
			all = append(all, r)
		}
	}
	return all
}

// longestRTT returns the round-trip time to the farthest neighbour.
func (w *routeHistory) longestRTT() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.far
}

// update changes what is known of the tunnel to a peer.
func (w *routeHistory) update(peer string, change func(*tunnelState)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tunnels == nil {
		w.tunnels = map[string]tunnelState{}
	}
	s := w.tunnels[peer]
	change(&s)
	w.tunnels[peer] = s
	for k, r := range w.routes {
		if r.Peer == peer && r.By == byMember {
			r.Why = noDialing + "WebRTC " + s.String()
			w.routes[k] = r
		}
	}
}

// A routeSearch runs improve while a ring is open. One goroutine uses it.
type routeSearch struct {
	running sync.WaitGroup
	cancel  context.CancelFunc // nil: it does not run
	views   int                // views that may have better routes than the one before
}

func (s *routeSearch) begin(look func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	s.running.Go(func() { look(ctx) })
}

func (s *routeSearch) end() {
	if s.cancel != nil {
		s.cancel()
		s.cancel = nil
	}
	s.running.Wait()
}

// countView counts a new view if it has the same peers as the previous one and some are behind NATs: such a view
// is usually the result of improve.
func (s *routeSearch) countView(was, is map[string]meta) {
	hidden := false
	for id, m := range is {
		if _, ok := was[id]; !ok {
			return
		}
		hidden = hidden || m.outwards
	}
	if hidden && len(was) == len(is) {
		s.views++
	}
}

// explained adds a remedy to the error of a link that has not opened in time.
func (t *linkRouter) explained(e ring.Edge, dialed bool, err error) error {
	if explainsItself(err) || !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	from, _ := t.book.find(e.Self)
	to, _ := t.book.find(e.Peer)
	if !dialed {
		from, to = to, from
	}
	return fmt.Errorf("%w. %s", err, remedyFor(from, to))
}

const openPort = "open a port on one of their hosts, and forward it in the router (RINGRUN_BIND, RINGRUN_ADVERTISE)"

// remedyFor returns advice for a link between two peers that does not open.
func remedyFor(from, to meta) string {
	at := strings.Join(to.TCP, " or ")
	switch {
	case from.outwards && to.outwards:
		return fmt.Sprintf("Neither %s nor %s accepts incoming connections, and no other peer relays between them: %s, or name a TURN server (-turn)", from.id, to.id, openPort)
	case to.outwards:
		return fmt.Sprintf("%s accepts no incoming connections, and cannot connect to %s: allow TCP to %s in the firewall", to.id, from.id, strings.Join(from.TCP, " or "))
	}
	return fmt.Sprintf("%s cannot connect to %s: check the network between them, and allow TCP to %s in the firewall", from.id, to.id, at)
}

// bypassWarning returns the warning that a link is relayed although one of its ends can be dialed by others.
func bypassWarning(self, peer meta, r Route) string {
	return fmt.Sprintf("traffic between %s and %s goes through %s, which is slower: they cannot connect to each other. Check the network and the firewalls between them",
		self.name(), peer.name(), cmp.Or(r.Via, "another peer"))
}

// relayWarning returns the warning that a link is relayed, with a remedy.
func relayWarning(self string, r Route, servers []rtc.Server) string {
	turn := "name a TURN server (-turn)"
	if slices.ContainsFunc(servers, func(s rtc.Server) bool { return s.Username != "" }) {
		turn = "check the address and the password of -turn, and that the server's relay ports are open"
	}
	return fmt.Sprintf("traffic between %s and %s goes through %s, which is slower: neither accepts incoming connections, and %s. To make it faster, %s, or %s",
		self, r.Peer, cmp.Or(r.Via, "another peer"), strings.TrimPrefix(r.Why, noDialing), openPort, turn)
}

// ParseServers parses the lists of STUN servers (host:port,…) and TURN servers (user:password@host:port,…).
func ParseServers(stun, turn string) (all []rtc.Server, err error) {
	for _, kind := range []struct {
		list string
		read func(string) (rtc.Server, error)
	}{{stun, rtc.STUN}, {turn, rtc.TURN}} {
		for _, part := range input.List(kind.list) {
			if part == "" {
				continue // an empty list
			}
			s, err := kind.read(part)
			if err != nil && strings.Contains(kind.list, ",") && strings.Contains(kind.list, "@") {
				return nil, fmt.Errorf("%w; commas separate servers; for a comma in a password, begin with turn:// and write %%2C", err)
			} else if err != nil {
				return nil, err
			}
			all = append(all, s)
		}
	}
	return all, nil
}

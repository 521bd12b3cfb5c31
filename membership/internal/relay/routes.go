package relay

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// The routing table, and the choice of routes to a peer (routesTo). A peer behind a NAT has a
// virtual address, derived from its ID, and gossips its relays: the members that forward its
// traffic. A route "has proof" if a refused connection on it proves that the peer is dead.

// routes holds the addresses and relays learned by gossip, and where peers have actually answered.
type routes struct {
	mu     sync.Mutex // guards the fields below
	peers  map[string]knownPeer
	byAddr map[netip.AddrPort]string // their IDs
	hints  map[netip.AddrPort]hint
	proven map[string]netip.AddrPort // where a peer has answered this one, by ID
	natted map[string]bool           // members that do not answer at their advertised address
}

// A knownPeer is a peer's entry from gossip.
type knownPeer struct {
	addr netip.AddrPort
	meta meta
}

// A hint records through which relay a peer's last packet came, and when.
type hint struct {
	via netip.AddrPort
	at  time.Time
}

func newRoutes() *routes {
	return &routes{
		peers: make(map[string]knownPeer), byAddr: make(map[netip.AddrPort]string), hints: make(map[netip.AddrPort]hint),
		proven: make(map[string]netip.AddrPort), natted: make(map[string]bool),
	}
}

// prefix begins every virtual address. It is an IPv6 unique local prefix that is never routed.
var prefix = [6]byte{0xfd, 'r', 'i', 'n', 'g', 'r'}

// VirtualAddr returns the address that stands for a peer that can only dial outwards. It is a hash
// of the ID, so a dialer can verify who answers, and it survives a move to another network.
func VirtualAddr(id string) netip.Addr {
	sum := sha256.Sum256([]byte("ringrun tether\x00" + id))
	var a [16]byte
	copy(a[:], prefix[:])
	copy(a[len(prefix):], sum[:])
	return netip.AddrFrom16(a)
}

// Virtual reports whether a is a virtual address.
func Virtual(a netip.Addr) bool {
	b := a.As16()
	return a.Is6() && [6]byte(b[:6]) == prefix
}

// OnlyDialsOut reports whether host:port has a virtual address.
func OnlyDialsOut(addr string) bool {
	a, err := netip.ParseAddrPort(addr)
	return err == nil && Virtual(a.Addr())
}

// A meta is the routing information that a peer gossips besides its address.
type meta struct {
	// Through are the IDs of those to which it has kept connections, and then tunnels.
	Through []string `json:"l,omitempty"`
	// Near is its address in its own network, and Site that network's public address. Peers with
	// the same Site may reach it at Near.
	Near netip.AddrPort `json:"n,omitzero"`
	Site netip.Addr     `json:"s,omitzero"`
}

// maxMeta is memberlist's limit on the size of an encoded meta.
const maxMeta = 512

// encode returns the meta as JSON, with as many relays as fit into maxMeta.
func (m meta) encode() []byte {
	b, err := json.Marshal(m)
	switch {
	case err != nil:
		panic(err) // strings and addresses
	case len(b) > maxMeta && len(m.Through) > 0:
		m.Through = m.Through[:len(m.Through)-1]
		return m.encode()
	case len(b) > maxMeta || string(b) == "{}":
		return nil
	}
	return b
}

// parseMeta is the inverse of encode. Invalid input gives the zero meta.
func parseMeta(b []byte) (m meta) {
	if len(b) > maxMeta || json.Unmarshal(b, &m) != nil {
		return meta{}
	}
	return m
}

const (
	hintTime = 10 * time.Second // lifetime of a hint
	maxHints = 1 << 12
)

func (r *routes) learn(id string, p knownPeer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.remove(id)
	r.peers[id], r.byAddr[p.addr] = p, id
}

func (r *routes) forget(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.remove(id)
}

// remove is called with r.mu held.
func (r *routes) remove(id string) {
	if p, ok := r.peers[id]; ok && r.byAddr[p.addr] == id {
		delete(r.byAddr, p.addr)
	}
	delete(r.peers, id)
}

// id returns the ID of the peer with an address; "": it is not known.
func (r *routes) id(addr netip.AddrPort) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byAddr[addr]
}

// about returns what is known of a peer.
func (r *routes) about(id string) (p knownPeer, proven netip.AddrPort, natted bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.peers[id], r.proven[id], r.natted[id]
}

// all returns a copy of peers.
func (r *routes) all() map[string]knownPeer {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.peers)
}

// firstDialable returns the IDs of a few dialable peers, those with the lowest addresses: of the ports of a
// host the first is the most likely to be open.
func (r *routes) firstDialable() []string {
	all := r.all()
	maps.DeleteFunc(all, func(_ string, p knownPeer) bool { return Virtual(p.addr.Addr()) })
	ids := slices.SortedFunc(maps.Keys(all), func(a, b string) int { return all[a].addr.Compare(all[b].addr) })
	return ids[:min(len(ids), forwardCopies)]
}

// behindNAT returns the members that do not answer at their advertised address, and where they do.
func (r *routes) behindNAT() map[string]netip.AddrPort {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := make(map[string]netip.AddrPort, len(r.natted))
	for id := range r.natted {
		all[id] = r.proven[id]
	}
	return all
}

// relayed reports whether the peer with an address is reached through relays.
func (r *routes) relayed(to netip.AddrPort) bool {
	p, _, _ := r.about(r.id(to))
	return Virtual(to.Addr()) || len(p.meta.Through) > 0
}

// hint records that a packet from an address has come through a relay.
func (r *routes) hint(from, via netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.hints) > maxHints {
		clear(r.hints)
	}
	r.hints[from] = hint{via, time.Now()}
}

// through returns the addresses of a peer's relays: first the one through which its last packet
// came, then those that it has announced; but all that can be dialed before the others.
func (r *routes) through(to netip.AddrPort) (via []netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if h, ok := r.hints[to]; ok && time.Since(h.at) < hintTime && h.via != to {
		via = append(via, h.via)
	}
	for _, id := range r.peers[r.byAddr[to]].meta.Through {
		if p, ok := r.peers[id]; ok && !slices.Contains(via, p.addr) {
			via = append(via, p.addr)
		}
	}
	hidden := func(at netip.AddrPort) bool { return Virtual(at.Addr()) }
	others := slices.DeleteFunc(slices.Clone(via), func(at netip.AddrPort) bool { return !hidden(at) })
	return append(slices.DeleteFunc(via, hidden), others...)
}

// confirm records where a peer has answered, which behind a NAT differs from its advertised address.
// Once gossip runs, a dialable peer records this only for members marked as natted.
func (n *Network) confirm(id string, at netip.AddrPort) {
	all := n.outwards.Load() || n.gossip.Load() == nil
	n.routes.mu.Lock()
	defer n.routes.mu.Unlock()
	if all || n.routes.natted[id] {
		n.routes.proven[id] = at
	}
}

// markNatted records that a member does not answer at its advertised address.
func (r *routes) markNatted(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.natted[id] = true
}

// moved forgets at which private addresses peers have answered, unless they are still connected:
// this peer may be in another network now, where a refusal at such an address proves nothing.
func (r *routes) moved(connected func(id string) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.proven, func(id string, at netip.AddrPort) bool { return at.Addr().IsPrivate() && !connected(id) })
}

// addrOf returns where a member is known to be.
func (n *Network) addrOf(id string) netip.AddrPort {
	p, proven, _ := n.routes.about(id)
	for _, at := range []netip.AddrPort{p.addr, n.pool.view()[id]} {
		if at.IsValid() {
			return at
		}
	}
	return proven
}

// idOf returns the ID of the peer with an address, also if gossip has not told of it; "": it is not
// known.
func (n *Network) idOf(addr netip.AddrPort) string {
	if id := n.routes.id(addr); id != "" {
		return id
	}
	return n.pool.idOf(addr)
}

// connTo returns the kept connection with the peer that has an address; nil: there is none.
func (n *Network) connTo(to netip.AddrPort) *conn { return n.pool.get(n.idOf(to)) }

// routesTo returns how an address may be reached, the best route first.
func (n *Network) routesTo(addr string) []route {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return []route{{at: addr, proof: true}}
	}
	id := n.idOf(to)
	c := n.pool.get(id)
	if _, _, natted := n.routes.about(id); c == nil && !n.routes.relayed(to) && !n.outwards.Load() && !natted {
		return []route{{at: addr, proof: true}}
	}
	var all []route
	if c != nil && !c.ours {
		all = append(all, route{open: func(ctx context.Context) (net.Conn, error) { return n.streams.requestDialBack(ctx, c) }})
	}
	all = slices.Concat(all, n.directRoutes(id, to), n.Tunnels.routes(to))
	relays := n.relaysOf(to)
	for _, own := range n.pool.list() { // this peer's own relays may know a way, too
		if own.ours && own.id != id && !slices.Contains(relays, own.id) {
			relays = append(relays, own.id)
		}
	}
	if len(relays) == 0 && c == nil && Virtual(to.Addr()) { // gossip has not told this peer yet, but maybe others
		relays = n.routes.firstDialable()
	}
	for _, member := range relays {
		all = append(all, route{via: member, proof: true, open: func(ctx context.Context) (net.Conn, error) {
			return n.dialThrough(ctx, member, to, maxHops)
		}})
	}
	return all
}

// directRoutes returns the routes to a peer that need no relay: where it has answered before, and
// where it says that it listens. A private address may be another host's here, so a refusal there
// proves nothing unless the peer itself has answered at it.
func (n *Network) directRoutes(id string, at netip.AddrPort) (all []route) {
	p, proven, natted := n.routes.about(id)
	if Virtual(at.Addr()) {
		near, elsewhere := p.meta.near(n.seenAt())
		if near.IsValid() && near != proven {
			all = append(all, route{at: near.String(), want: id})
		}
		if proven.IsValid() && !elsewhere {
			all = append(all, route{at: proven.String(), proof: true})
		}
		return all
	}
	if proven.IsValid() && proven != at {
		all = append(all, route{at: proven.String(), proof: true})
	}
	if here := n.listening(); at.Addr() == n.Listens.Addr() && here.Addr() != at.Addr() { // it is on this host, which has moved
		if there := netip.AddrPortFrom(here.Addr(), at.Port()); there != proven {
			all = append(all, route{at: there.String(), want: id})
		}
	}
	moved := len(p.meta.Through) > 0 // it was dialable once; its old address may now be another host's
	elsewhere := n.outwards.Load() || natted
	return append(all, route{at: at.String(), want: id, proof: !moved && (!elsewhere || proven == at)})
}

// near returns the private address of a peer behind a NAT, if seen is the public address of the same
// NAT. elsewhere reports that it is known to be another NAT.
func (m meta) near(seen netip.AddrPort) (at netip.AddrPort, elsewhere bool) {
	if !m.Site.IsValid() || !seen.IsValid() {
		return at, false // it is not known yet
	}
	if m.Site != seen.Addr() {
		return at, true
	}
	return m.Near, false
}

// relaysOf returns the IDs of the relays of a peer, other than this one. Of those that cannot be
// dialed it takes a few to which this peer has a tunnel.
func (n *Network) relaysOf(to netip.AddrPort) (ids []string) {
	tunnels := 0
	for _, at := range n.routes.through(to) {
		if Virtual(at.Addr()) {
			if c := n.Tunnels.to(at); c != nil && tunnels < forwardCopies {
				ids, tunnels = append(ids, c.id), tunnels+1
			}
		} else if member := n.routes.id(at); member != "" && member != n.Self.ID {
			ids = append(ids, member)
		}
	}
	return ids
}

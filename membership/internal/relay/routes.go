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

// routes is what a Network knows about where the others are: their addresses and relays as gossip
// has told them, and where they have answered. routesTo makes the routes for a dial of that.
type routes struct {
	mu     sync.Mutex // guards the fields below
	peers  map[string]knownPeer
	byAddr map[netip.AddrPort]string // their IDs
	hints  map[netip.AddrPort]hint
	proven map[string]netip.AddrPort // where a peer has answered this one, by ID
	natted map[string]bool           // members that do not answer at the address by which the others know them
}

// A knownPeer is one of which gossip has told.
type knownPeer struct {
	addr netip.AddrPort
	meta meta
}

// A hint says through which relay a packet of some peer has come, and when.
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

// prefix begins every virtual address: a private network of IPv6 that is nowhere.
var prefix = [6]byte{0xfd, 'r', 'i', 'n', 'g', 'r'}

// VirtualAddr returns the address that stands for a peer which can only dial outwards. It follows
// from the peer's ID, so whoever answers can be held to it, and it stays when the peer moves
// to another network.
func VirtualAddr(id string) netip.Addr {
	sum := sha256.Sum256([]byte("ringrun tether\x00" + id))
	var a [16]byte
	copy(a[:], prefix[:])
	copy(a[len(prefix):], sum[:])
	return netip.AddrFrom16(a)
}

// Virtual reports whether an address stands for such a peer.
func Virtual(a netip.Addr) bool {
	b := a.As16()
	return a.Is6() && [6]byte(b[:6]) == prefix
}

// OnlyDialsOut reports whether host:port stands for such a peer.
func OnlyDialsOut(addr string) bool {
	a, err := netip.ParseAddrPort(addr)
	return err == nil && Virtual(a.Addr())
}

// A meta is what a peer tells everybody about how it is reached, beside its address.
type meta struct {
	// Through are the IDs of its relays.
	Through []string `json:"l,omitempty"`
	// Near is where it listens in its own network, and Site from where that network's packets
	// come, as others see them: whoever shares the site may reach it there.
	Near netip.AddrPort `json:"n,omitzero"`
	Site netip.Addr     `json:"s,omitzero"`
}

// maxMeta bounds a meta as it travels, as memberlist does.
const maxMeta = 512

// encode returns the meta as it travels, with as many members as there is room for.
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

// parseMeta reads what encode has written. What cannot be read says nothing.
func parseMeta(b []byte) (m meta) {
	if len(b) > maxMeta || json.Unmarshal(b, &m) != nil {
		return meta{}
	}
	return m
}

const (
	hintTime = 10 * time.Second // how long it counts that a packet has come through a member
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

// all returns the addresses of all who are known, and what each says about how it is reached.
func (r *routes) all() map[string]knownPeer {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.peers)
}

// behindNAT returns the members that do not answer where the others know them, and where they do.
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

// through returns the addresses of the relays of a peer, the likeliest first: the one through which
// its last packet has come, then those that it has announced.
func (r *routes) through(to netip.AddrPort) (via []netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if h, ok := r.hints[to]; ok && time.Since(h.at) < hintTime && h.via != to && !Virtual(h.via.Addr()) {
		via = append(via, h.via)
	}
	for _, id := range r.peers[r.byAddr[to]].meta.Through {
		if p, ok := r.peers[id]; ok && !Virtual(p.addr.Addr()) && !slices.Contains(via, p.addr) {
			via = append(via, p.addr)
		}
	}
	return via
}

// confirm notes where a peer has answered, which may not be where it says that it listens: a
// host may have another address outside. Only a peer that can be dialed needs no such note.
func (n *Network) confirm(id string, at netip.AddrPort) {
	all := n.outwards.Load() || n.gossip.Load() == nil
	n.routes.mu.Lock()
	defer n.routes.mu.Unlock()
	if all || n.routes.natted[id] {
		n.routes.proven[id] = at
	}
}

// markNatted records that a member does not answer at the address by which the others know it.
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
func (n *Network) connTo(to netip.AddrPort) *conn { return n.pool.to(n.idOf(to)) }

// routesTo returns how an address may be reached, the best route first.
func (n *Network) routesTo(addr string) []route {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return []route{{at: addr, proof: true}}
	}
	id := n.routes.id(to)
	c := n.connTo(to)
	if _, _, natted := n.routes.about(id); c == nil && !n.routes.relayed(to) && !n.outwards.Load() && !natted {
		return []route{{at: addr, proof: true}}
	}
	var all []route
	if c != nil && !c.ours {
		all = append(all, route{open: func(ctx context.Context) (net.Conn, error) { return n.streams.requestDialBack(ctx, c) }})
	}
	all = append(all, n.directRoutes(id, to)...)
	relays := n.relaysOf(to)
	for _, own := range n.pool.list() { // this peer's own relays may know a way, too
		if own.ours && own.id != id && !slices.Contains(relays, own.id) {
			relays = append(relays, own.id)
		}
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
	moved := len(p.meta.Through) > 0 // it was reached there once, and who is there now may refuse us
	elsewhere := n.outwards.Load() || natted
	return append(all, route{at: at.String(), want: id, proof: !moved && (!elsewhere || proven == at)})
}

// near returns where a peer behind a NAT listens, if it is behind the same NAT as a peer whose
// packets come from seen; elsewhere reports that it is known not to be.
func (m meta) near(seen netip.AddrPort) (at netip.AddrPort, elsewhere bool) {
	if !m.Site.IsValid() || !seen.IsValid() {
		return at, false // it is not known yet
	}
	if m.Site != seen.Addr() {
		return at, true
	}
	return m.Near, false
}

// relaysOf returns the IDs of the relays of a peer, other than this one.
func (n *Network) relaysOf(to netip.AddrPort) (ids []string) {
	for _, at := range n.routes.through(to) {
		if member := n.routes.id(at); member != "" && member != n.Self.ID {
			ids = append(ids, member)
		}
	}
	return ids
}

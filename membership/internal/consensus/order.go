package consensus

import (
	"net/netip"
	"slices"
)

// The order of the hosts in a ring. It decides how often gradients pass a slow line, as that between two racks. So a
// host that has lost all its peers gets its former place when it returns.
//
// Each member remembers the places from the views that it has seen. Members need not agree on them, since any order is
// valid, and the member that proposes first is the oldest.

// A place stands for one host.
type place struct {
	name string // see Config.Near
	// ip identifies a host that has got another name, as by a reboot. It is invalid if it may be another host's too.
	ip netip.Addr
}

// mostVacant is the number of absent hosts whose places are kept.
const mostVacant = 1024

// A hostOrder has the hosts of the newest view in their order, and between them the absent ones.
type hostOrder struct {
	near   func(meta []byte) string // may be nil
	places []place
}

// follow records a new view.
func (o *hostOrder) follow(v View) {
	if o.near == nil {
		return
	}
	o.places = withVacancies(o.placesOf(v.Peers), o.places)
}

// placesOf returns the hosts of some peers, each once.
func (o *hostOrder) placesOf(peers []Peer) (all []place) {
	seen := ids{"": true}
	for _, p := range peers {
		name := o.near(p.Meta)
		if seen[name] {
			continue
		}
		seen[name] = true

		at, _ := netip.ParseAddrPort(p.Addr)
		if at.Addr().IsLoopback() {
			at = netip.AddrPort{}
		}
		all = append(all, place{name, at.Addr()})
	}
	return all
}

// restore moves the peers of returning hosts to their former places. It gets a view's peers, grouped by host, and
// reports by isNew which of them have no place of their own. The first of the others stays first.
func (o *hostOrder) restore(peers []Peer, isNew func(Peer) bool) []Peer {
	if o.near == nil || !slices.ContainsFunc(peers, isNew) {
		return peers
	}

	present := o.placesOf(slices.DeleteFunc(slices.Clone(peers), isNew))
	order := indexOf(withVacancies(present, o.places))
	positions := map[string]int{}
	for _, host := range o.placesOf(peers) {
		if position, ok := order.find(host); ok {
			positions[host.name] = position
		}
	}

	// A peer without a known host stays behind the one before it, and an unknown host comes last.
	positionOf := map[string]int{}
	position := 0
	for _, p := range peers {
		known, ok := positions[o.near(p.Meta)]
		switch {
		case ok:
			position = known
		case isNew(p):
			position = order.size
		}
		positionOf[p.ID] = position
	}

	sorted := slices.Clone(peers)
	slices.SortStableFunc(sorted, func(a, b Peer) int { return positionOf[a.ID] - positionOf[b.ID] })
	return sorted
}

// withVacancies returns the present hosts. Each is followed by the absent ones that have followed it in a former ring.
func withVacancies(present, former []place) (all []place) {
	index := indexOf(present)

	// The ring is closed, so the first hosts follow the last one that is present.
	previous := len(present) - 1
	for _, host := range former {
		if position, ok := index.find(host); ok {
			previous = position
		}
	}

	followers := map[int][]place{}
	vacant := 0
	for _, host := range former {
		position, ok := index.find(host)
		switch {
		case ok:
			previous = position
		case vacant < mostVacant:
			followers[previous] = append(followers[previous], host)
			vacant++
		}
	}

	for position, host := range present {
		all = append(append(all, host), followers[position]...)
	}
	return all
}

// A placeIndex finds hosts in a list.
type placeIndex struct {
	size   int
	byName map[string]int
	byIP   map[netip.Addr]int
}

func indexOf(places []place) placeIndex {
	index := placeIndex{len(places), map[string]int{}, map[netip.Addr]int{}}
	for position, host := range places {
		index.byName[host.name] = position
		if host.ip.IsValid() {
			index.byIP[host.ip] = position
		}
	}
	return index
}

func (index placeIndex) find(host place) (position int, ok bool) {
	if position, ok = index.byName[host.name]; ok {
		return position, true
	}
	position, ok = index.byIP[host.ip]
	return position, ok
}

package consensus

import (
	"maps"
	"slices"
	"strings"
)

// Views, and the pure functions on them: building the next view (successor), and deciding whose
// votes suffice to choose it (quorum). The members of a view are its peers and its witnesses, which
// only vote; a seat is an index into the members.

// A View is a numbered list of peers in rank order; membership.View documents the fields.
type View struct {
	Epoch      uint64 // its number
	Group      string
	Peers      []Peer
	Witnesses  []Peer `json:",omitempty"`
	Prefer     string `json:",omitempty"`
	Limit      int    `json:",omitempty"`
	Quarantine int    `json:",omitempty"` // see failures.go
	LeftOut    []Peer `json:",omitempty"`

	seats map[string]int // of its members, by ID; nil: not indexed
}

// A Peer is one process of the run, as package membership explains.
type Peer struct {
	ID      string
	Addr    string
	Meta    []byte
	Witness bool `json:",omitempty"`
}

// Rank returns a peer's index in Peers, or -1 if it is not in the view or is a witness.
func (v View) Rank(id string) int {
	return slices.IndexFunc(v.Peers, func(p Peer) bool { return p.ID == id })
}

// Members returns all who choose the next view: the peers, then the witnesses.
func (v View) Members() []Peer {
	if len(v.Witnesses) == 0 {
		return v.Peers
	}
	return slices.Concat(v.Peers, v.Witnesses)
}

// size returns the number of members.
func (v View) size() int { return len(v.Peers) + len(v.Witnesses) }

// seat returns a member's index in Members, or -1.
func (v View) seat(id string) int {
	if v.seats != nil {
		if seat, ok := v.seats[id]; ok {
			return seat
		}
		return -1
	}
	return slices.IndexFunc(v.Members(), func(p Peer) bool { return p.ID == id })
}

// indexed returns v with an index that makes seat O(1).
func (v View) indexed() View {
	if v.seats == nil {
		all := v.Members()
		v.seats = make(map[string]int, len(all))
		for seat, p := range all {
			v.seats[p.ID] = seat
		}
	}
	return v
}

func (v View) has(id string) bool { return v.seat(id) >= 0 }

// preferred returns the ID of the member that breaks a tie between two halves, or "" if the view
// has none.
func (v View) preferred() string {
	if v.Prefer == "" {
		return ""
	}
	for _, p := range v.Members() {
		if p.ID == v.Prefer || strings.HasPrefix(p.ID, v.Prefer+"-") {
			return p.ID
		}
	}
	return ""
}

// ids is a set of peer IDs.
type ids map[string]bool

func sorted(s ids) []string { return slices.Sorted(maps.Keys(s)) }

// successor returns the view after v: those who stay keep their order, newcomers
// follow in order of their IDs, up to the limit.
func successor(v View, stay ids, newcomers []Peer) View {
	v = v.indexed()
	next := View{Epoch: v.Epoch + 1, Group: v.Group, Prefer: v.Prefer, Limit: v.Limit}
	come := slices.DeleteFunc(slices.Clone(newcomers), func(p Peer) bool { return v.has(p.ID) })
	for _, p := range slices.Concat(v.Members(), distinct(come)) {
		switch {
		case v.has(p.ID) && !stay[p.ID]:
		case p.Witness:
			next.Witnesses = append(next.Witnesses, p)
		case v.has(p.ID) || !next.full():
			next.Peers = append(next.Peers, p)
		}
	}
	return next
}

// distinct sorts peers by ID and keeps the first of each.
func distinct(all []Peer) []Peer {
	slices.SortStableFunc(all, func(a, b Peer) int { return strings.Compare(a.ID, b.ID) })
	return slices.CompactFunc(all, func(a, b Peer) bool { return a.ID == b.ID })
}

// full reports whether the view has reached its limit of peers. Witnesses do not count.
func (v View) full() bool { return v.Limit > 0 && len(v.Peers) >= v.Limit }

// keeps reports whether a peer of v is in next: only those have the group's
// state, so a view without one is of no use.
func (v View) keeps(next View) bool {
	return slices.ContainsFunc(v.Peers, func(p Peer) bool { return next.Rank(p.ID) >= 0 })
}

// quorum reports whether the members in have may decide the successor of v, given those proven
// dead. A strict majority of v may. Exactly half may if all the others are proven dead. If v has a
// preferred member, only the half that contains it may, and needs no proof: its vote counts a
// little more than one, so that there are no ties and every quorum is a majority of votes.
//
// Paxos requires that any two quorums share a member. Two majorities do, and so do a majority and a
// half. Two disjoint halves would each have to prove the whole other half dead; but a member of
// each is alive when it decides, so each would have decided before the other.
//
// Two more permissive rules would be unsafe. A majority of those not proven dead: of five, {a,b,c}
// continue without d and e, whom they cannot reach; b and c die; {d,e} are a majority of {a,d,e}
// and continue without a. All that are not proven dead, however few: {a,b,c} continue, admit f, and
// die; {d,e} come back, find a, b and c dead, and continue while f is alive. The last stand in
// failures.go allows this under timing conditions.
func quorum(v View, dead, have ids) bool {
	members, survivors, missing := count(v, dead, have)
	size := len(v.Members())
	switch first := v.preferred(); {
	case 2*members != size:
		return 2*members > size
	case first != "":
		return have[first]
	default:
		return missing == 0 && 2*survivors >= size
	}
}

// count returns how many of v are in have, how many are not proven dead, and how
// many of the latter are not in have.
func count(v View, dead, have ids) (members, survivors, missing int) {
	for _, p := range v.Members() {
		if have[p.ID] {
			members++
		}
		if !dead[p.ID] {
			survivors++
			if !have[p.ID] {
				missing++
			}
		}
	}
	return members, survivors, missing
}

// A span is a half-open range [from, to) of seats.
type span [2]int

// spansOf run-length encodes seats, keeping their order.
func spansOf(seats []int) []span {
	var out []span
	for _, s := range seats {
		if n := len(out); n > 0 && out[n-1][1] == s {
			out[n-1][1]++
		} else {
			out = append(out, span{s, s + 1})
		}
	}
	return out
}

// each calls f for the peers in the spans, and ignores seats that are out of range.
func each(at []span, all []Peer, f func(seat int, p Peer)) {
	for _, s := range at {
		for seat := max(s[0], 0); seat < min(s[1], len(all)); seat++ {
			f(seat, all[seat])
		}
	}
}

// groupNear makes peers with the same non-empty near name (their host, say) adjacent, so that a
// ring leaves each host only once. Groups, and the peers within each, keep their original order.
func groupNear(all []Peer, near func(meta []byte) string) []Peer {
	if near == nil {
		return all
	}
	groups := make([][]Peer, 0, len(all))
	places := make(map[string]int)
	for _, p := range all {
		name := near(p.Meta)
		at, known := places[name]
		if name == "" || !known {
			at = len(groups)
			groups, places[name] = append(groups, nil), at
		}
		groups[at] = append(groups[at], p)
	}
	return slices.Concat(groups...)
}

// prefer sorts peers into the given order of IDs; unlisted peers follow.
func prefer(all []Peer, order []string) []Peer {
	places := make(map[string]int, len(order)) // those of the others are 0
	for i, id := range order {
		places[id] = i - len(order)
	}
	out := slices.Clone(all)
	slices.SortStableFunc(out, func(a, b Peer) int { return places[a.ID] - places[b.ID] })
	return out
}

package consensus

import (
	"maps"
	"slices"
	"strings"
)

// A View is one generation of the group; membership.View explains the fields. This file has what
// follows from a view alone: its successor, and whose votes suffice to decide that (quorum).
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

// Rank returns the place of a peer in the view, and -1 if it is not in it or is
// a witness.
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

// seat returns the place of a member among all of them, and -1 if it is none.
func (v View) seat(id string) int {
	if v.seats != nil {
		if seat, ok := v.seats[id]; ok {
			return seat
		}
		return -1
	}
	return slices.IndexFunc(v.Members(), func(p Peer) bool { return p.ID == id })
}

// indexed returns the view, in which members are found at once.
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

// preferred returns the ID of the member that decides between two halves; none
// if nobody is preferred, or the one who was is not in the view.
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

// full reports whether no newcomer may be let in that trains.
func (v View) full() bool { return v.Limit > 0 && len(v.Peers) >= v.Limit }

// keeps reports whether a peer of v is in next: only those have the group's
// state, so a view without one is of no use.
func (v View) keeps(next View) bool {
	return slices.ContainsFunc(v.Peers, func(p Peer) bool { return next.Rank(p.ID) >= 0 })
}

// quorum reports whether the members in have may decide what follows v, given
// those proven dead: a strict majority of v may, and so may all of v that are
// not proven dead, if they are at least half of it. If a member of v is
// preferred, only that half may that has it, and needs no proof: its vote counts
// for a little more than one, so that no two halves are alike, and all quorums
// are majorities of votes.
//
// Two decisions by different quorums must be impossible, so any two must share a
// member (Paxos). Two majorities do, and a majority and a half do. Two halves
// that share none would each have to prove all of the other dead; but somebody
// of each lives when it decides, so each would have decided before the other.
//
// Two rules that allow more would not do. A majority of those not proven dead:
// of five, {a,b,c} go on without d and e, whom they cannot reach; b and c die;
// {d,e} are a majority of {a,d,e} and go on without a. All that are not proven
// dead, however few: {a,b,c} go on, let f in, and die; {d,e} come back, find
// a, b and c dead, and go on, while f is alive. For that see failures.go.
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

// A span is some seats that follow each other: from the first number up to, but not
// including, the second.
type span [2]int

// spansOf returns seats in their order as spans.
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

// each calls f with the peers at some seats. Seats that are not there are left out.
func each(at []span, all []Peer, f func(seat int, p Peer)) {
	for _, s := range at {
		for seat := max(s[0], 0); seat < min(s[1], len(all)); seat++ {
			f(seat, all[seat])
		}
	}
}

// together puts peers that are near each other, by a name that is not empty, next
// to each other in rank order: each behind the last of those before it that is
// near it. Who is first stays first. A ring then leaves every host once.
func together(all []Peer, near func(meta []byte) string) []Peer {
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

// prefer puts peers into the order of a list, as far as they are in it; the others
// follow.
func prefer(all []Peer, order []string) []Peer {
	places := make(map[string]int, len(order)) // those of the others are 0
	for i, id := range order {
		places[id] = i - len(order)
	}
	out := slices.Clone(all)
	slices.SortStableFunc(out, func(a, b Peer) int { return places[a.ID] - places[b.ID] })
	return out
}

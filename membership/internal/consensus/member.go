package consensus

import (
	"maps"
	"slices"
)

// A member is the state that all parts of an Agreement embed: this peer's identity, the clock, the
// newest view (the numbered list of peers), the reasons to change it, and the outgoing messages.
// A seat is an index into the members of a view.
//
// In a large view a broadcast goes to a few members, each with a subtree of the others to which it
// forwards the message in the same way; fanout.go merges the answers. So a view change costs each
// member a few messages, whatever the size of the view.
type member struct {
	self Peer
	now  int // ticks
	few  int // maxDirect, except in tests

	view     View // the newest; epoch 0: none yet
	before   View // the one before it
	excluded bool // view does not contain this peer

	unwanted bool // a member has requested a new view (Renew)
	dead     ids  // members proven dead
	leaving  ids
	outwards

	out []Message
}

// maxDirect is the fan-out of the tree: the number of members that a peer sends a broadcast to.
const maxDirect = 8

// largeView reports whether the view has so many members that messages travel through the tree.
func (a *member) largeView() bool { return len(a.view.Peers)+len(a.view.Witnesses) > a.few+1 }

// treeDepth returns the depth of the tree, by which timeouts are multiplied.
func (a *member) treeDepth() int {
	levels := 1
	for reach := a.few; reach < len(a.view.Peers)+len(a.view.Witnesses); reach *= a.few {
		levels++
	}
	return levels
}

// Departure reports whether a member is proven dead or given up, and whether it has asked to leave.
func (a *member) Departure(id string) (dead, leaving bool) {
	return a.dead[id] || a.gaveUp[id], a.leaving[id]
}

// stays reports whether a member is neither dead nor leaving.
func (a *member) stays(id string) bool { return !a.dead[id] && !a.leaving[id] }

// Has reports whether a peer is a member of the newest view.
func (a *member) Has(id string) bool { return a.view.has(id) }

// Next returns the member that follows us in the view, round the ring, unless we are alone.
func (a *member) Next() (next Peer, ok bool) {
	all := a.view.Members()
	return all[(a.view.seat(a.self.ID)+1)%len(all)], len(all) > 1
}

// AllLeave reports whether every peer of the view, witnesses aside, is dead or leaving.
func (a *member) AllLeave() bool {
	return !slices.ContainsFunc(a.view.Peers, func(p Peer) bool { return a.stays(p.ID) })
}

// others returns the other members that are not proven dead, and for which want is true.
func (a *member) others(want func(id string) bool) (out []Peer) {
	for _, p := range a.view.Members() {
		if p.ID != a.self.ID && !a.dead[p.ID] && want(p.ID) {
			out = append(out, p)
		}
	}
	return out
}

// send queues a message for the next Ready.
func (a *member) send(to Peer, m Message) {
	m.Group, m.From, m.Addr, m.To, m.Dest = a.view.Group, a.self.ID, a.self.Addr, to.ID, to.Addr
	a.out = append(a.out, m)
}

func (a *member) reply(to, m Message) { a.send(Peer{ID: to.From, Addr: to.Addr}, m) }

// multicast sends a message to the members at some seats: directly to a few, which forward it to
// the others. It returns the subtree of each of these few, by ID.
func (a *member) multicast(m Message, all []Peer, seats []int) map[string][]int {
	parts := min(a.few, len(seats))
	subtrees := make(map[string][]int, parts)
	for i := range parts {
		part := seats[i*len(seats)/parts : (i+1)*len(seats)/parts]
		to := all[part[0]]
		m.Subtree = spansOf(part[1:])
		a.send(to, m)
		subtrees[to.ID] = part[1:]
	}
	return subtrees
}

// multicastSpans is multicast to the members in some spans of seats, except this one.
func (a *member) multicastSpans(m Message, at []span) {
	var seats []int
	all := a.view.Members()
	each(at, all, func(seat int, p Peer) {
		if p.ID != a.self.ID {
			seats = append(seats, seat)
		}
	})
	a.multicast(m, all, seats)
}

// reroute sends a message to the subtree of a dead member, and adds the new children to told.
func (a *member) reroute(m Message, told map[string][]int, dead string) {
	all := a.view.Members()
	subtree := slices.DeleteFunc(slices.Clone(told[dead]), func(seat int) bool { return a.dead[all[seat].ID] })
	maps.Copy(told, a.multicast(m, all, subtree))
}

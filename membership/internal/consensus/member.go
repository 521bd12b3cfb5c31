package consensus

import (
	"maps"
	"slices"
)

// A member is the state that all parts of an Agreement share: who this peer is, the time, the
// newest view, the reasons for another one, and the messages to send.
//
// In a large view nobody talks to all. A message for all goes to a few, each with a subtree of the
// others, to which that one passes it on in the same way; fanout.go gathers the answers. So a
// change costs each member a few messages, however many they are.
type member struct {
	self Peer
	now  int // ticks
	few  int // maxDirect, except in tests

	view     View // the newest; number 0: none yet
	before   View // the one before it
	excluded bool // the view is without us

	unwanted bool // the view is of no more use
	dead     ids  // members proven dead
	leaving  ids
	outwards

	out []Message
}

// maxDirect is to how many members a peer sends a message itself.
const maxDirect = 8

// many reports whether the members are too many to speak with all.
func (a *member) many() bool { return len(a.view.Peers)+len(a.view.Witnesses) > a.few+1 }

// slack is how many times longer everything may take than in a small view: the depth of the tree.
func (a *member) slack() int {
	levels := 1
	for reach := a.few; reach < len(a.view.Peers)+len(a.view.Witnesses); reach *= a.few {
		levels++
	}
	return levels
}

// Goes reports whether a member is proven dead, or given up, or has asked to leave.
func (a *member) Goes(id string) (dead, leaving bool) {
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

// AllLeave reports whether nobody is left who would train in another view.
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

// send puts a message to a peer among those that are ready.
func (a *member) send(to Peer, m Message) {
	m.Group, m.From, m.Addr, m.To, m.Dest = a.view.Group, a.self.ID, a.self.Addr, to.ID, to.Addr
	a.out = append(a.out, m)
}

func (a *member) reply(to, m Message) { a.send(Peer{ID: to.From, Addr: to.Addr}, m) }

// pass sends a message to the peers at some seats: directly to a few, who pass it on to the others.
// It returns the subtree of each of these few, by ID.
func (a *member) pass(m Message, all []Peer, seats []int) map[string][]int {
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

// passOn is pass for all other members at some spans of seats.
func (a *member) passOn(m Message, at []span) {
	var seats []int
	all := a.view.Members()
	each(at, all, func(seat int, p Peer) {
		if p.ID != a.self.ID {
			seats = append(seats, seat)
		}
	})
	a.pass(m, all, seats)
}

// passAgain passes a message to the subtree of a member that is dead.
func (a *member) passAgain(m Message, told map[string][]int, dead string) {
	all := a.view.Members()
	subtree := slices.DeleteFunc(slices.Clone(told[dead]), func(seat int) bool { return a.dead[all[seat].ID] })
	maps.Copy(told, a.pass(m, all, subtree))
}

package consensus

import (
	"maps"
	"slices"
)

// joins is a member's side of joining: the newcomers that it knows of, and when they may come in.
// The newcomer's side, joining, follows below.
type joins struct {
	*member
	newcomers     map[string]newcomer
	party         int    // so many come together
	joined        int    // tick at which the first of them came
	arrivals      int    // how many have come so far
	latest        int    // tick at which one came of whom we had not heard
	start         Start  // of our own group, if we have founded one
	rings         bool   // the layer above opens a ring for each view…
	confirmed     uint64 // …and this is the number of the last that stands
	adopted       int    // tick at which the view became ours
	quarantineEnd int    // tick until which nobody is let in, see failures.go…
	leftOut       []Peer // …because of these, who may live, and are not in the view
}

const (
	settle    = 3    // from the first newcomer to the change that lets it in
	forget    = 80   // after this a newcomer that no longer asks is forgotten
	partyTime = 400  // for the others of a party, from its first on, at most
	formTime  = 1200 // for the ring of a view to stand, before newcomers may disturb it
)

type newcomer struct {
	peer   Peer
	starts bool // it is one of those with whom the group is to begin
	turn   int  // how many had come when it did
	heard  int
	told   int // tick at which our parent was told; 0: not yet
}

// A Start says for whom a founder waits, alone in its first view. Newcomers are let in when
// all have come, or when nobody new comes any more.
type Start struct {
	Expect int // so many peers are to begin, the founder among them…
	Least  int // …and with fewer than so many it does not…
	Quiet  int // …when nobody new has come for so many ticks
	Alone  int // after so many with fewer it gives up; 0: never
}

// add notes a newcomer, one of a party. It reports whether our parent should hear of it.
func (c *joins) add(p Peer, party int) (fresh bool) {
	if len(c.newcomers) == 0 {
		c.joined, c.party = c.now, 0
	}
	n, known := c.newcomers[p.ID]
	if !known {
		c.arrivals++
		n.turn, c.latest = c.arrivals, c.now
	}
	n.peer, n.heard = p, c.now
	c.newcomers[p.ID], c.party = n, max(c.party, party)
	return n.told == 0 || n.heard-n.told >= retell
}

// tick forgets newcomers that do not ask any more.
func (c *joins) tick() {
	maps.DeleteFunc(c.newcomers, func(_ string, n newcomer) bool { return c.now-n.heard > forget })
}

// died records that somebody is dead, who may be why nobody is let in.
func (c *joins) died(id string) {
	c.leftOut = slices.DeleteFunc(c.leftOut, func(p Peer) bool { return p.ID == id })
	if len(c.leftOut) == 0 {
		c.quarantineEnd = 0
	}
	delete(c.newcomers, id)
}

// begin handles a new view.
func (c *joins) begin() {
	v := c.view
	if v.Quarantine > 0 {
		c.quarantineEnd, c.leftOut = c.now+v.Quarantine, slices.Clone(v.LeftOut)
	}
	c.adopted, c.joined = c.now, c.now
	for id, n := range c.newcomers {
		if v.has(id) {
			delete(c.newcomers, id)
		} else {
			n.told = 0
			c.newcomers[id] = n
		}
	}
}

// admits reports whether newcomers are waiting and have waited long enough.
func (c *joins) admits() bool {
	if len(c.newcomers) == 0 || c.now < c.quarantineEnd {
		return false
	}
	if c.view.full() && c.trainers() == len(c.newcomers) {
		return false // they wait until one of us leaves
	}
	waited := c.now - c.joined
	switch {
	case c.gathers():
		here := 1 + c.trainers()
		return here >= c.start.Expect || here >= c.enough() && c.now-c.latest >= c.start.Quiet
	case c.rings && c.view.Epoch > 1 && c.confirmed < c.view.Epoch && c.now-c.adopted < formTime:
		return false // a newcomer would only delay the ring that is being opened
	case c.trainers() < c.party && waited < partyTime:
		return false
	}
	return waited >= settle
}

// gathers reports whether we are a founder that waits for those with whom it is to begin.
func (c *joins) gathers() bool { return c.view.Epoch == 1 && c.start.Expect > 1 }

// enough is with how many peers a founder begins although others are missing: not alone.
func (c *joins) enough() int { return max(c.start.Least, 2) }

// waitedInVain reports whether a founder has waited for the others in vain.
func (c *joins) waitedInVain() bool {
	return c.gathers() && c.start.Alone > 0 && 1+c.trainers() < c.enough() && c.now-c.latest >= c.start.Alone
}

// trainers counts the newcomers that are not witnesses.
func (c *joins) trainers() int {
	n := 0
	for _, c := range c.newcomers {
		if !c.peer.Witness {
			n++
		}
	}
	return n
}

// peers returns the newcomers in order.
func (c *joins) peers() (all []Peer) {
	for _, id := range slices.Sorted(maps.Keys(c.newcomers)) {
		all = append(all, c.newcomers[id].peer)
	}
	return all
}

// awaited returns those for whom there is room.
func (c *joins) awaited() []Peer {
	if c.view.full() {
		return nil
	}
	return slices.DeleteFunc(c.peers(), func(p Peer) bool { return p.Witness })
}

// untold returns the newcomers of which our parent has not been told lately, and marks them as
// told.
func (c *joins) untold() (all []Peer) {
	for _, p := range c.peers() {
		n := c.newcomers[p.ID]
		if n.told == 0 || n.heard-n.told >= retell {
			n.told = n.heard
			c.newcomers[p.ID] = n
			all = append(all, p)
		}
	}
	return all
}

const (
	askFew   = 4  // whom a newcomer asks at a time
	askAgain = 20 // between two requests of a newcomer that somebody has heard
)

// A joining peer is a newcomer until it is let in.
type joining struct {
	*member
	contacts []string
	held     bool // we are not ready for a group that has begun
	party    int  // how many newcomers we are part of
	founding
	asked   int // how many contacts we have asked
	askedAt int // when we did last
	tries   int // and how often
	notedAt int // tick at which a member has said that it has heard us
	fullAt  int // how many peers the group has that cannot let us in; 0: not so
}

// heard reports whether a member has said so in the last ticks.
func (n *joining) heard(ticks int) bool { return n.notedAt > 0 && n.now-n.notedAt < ticks }

// ask asks the first of the contacts to let us in, who is the likeliest to be a
// member, and if that does not help more of them, other ones each time. A member that
// has heard us says so.
func (n *joining) ask() {
	every := min(repeat<<min(n.tries, 8), askAgain)
	if n.heard(2 * askAgain) {
		every = askAgain
	}
	if len(n.contacts) == 0 || n.tries > 0 && n.now-n.askedAt < every {
		return
	}
	n.tries++
	n.askedAt = n.now
	request := Message{Kind: KindJoin, From: n.self.ID, Addr: n.self.Addr, Newcomers: []Peer{n.self}, Party: n.party, Expect: n.start.Expect, Held: n.held}
	for i := range min(n.tries, askFew, len(n.contacts)) {
		at := 0
		if i > 0 {
			at = 1 + n.asked%(len(n.contacts)-1)
			n.asked++
		}
		request.Dest = n.contacts[at]
		n.out = append(n.out, request)
	}
	if p, ok := n.next(); ok && p.ID != n.self.ID {
		request.Dest = p.Addr
		n.out = append(n.out, request, n.notifySuccessor(p)) // the founder's note may not have reached it
	}
}

// A founder lets nobody in until all have come with whom the group is to begin, or most. If it
// dies before, there is no view in which others could go on. Nothing has been learned by then,
// so one of those who wait founds the group anew: the one that came first of those who live.
// All know who came before them, because the founder has told each when it noted it:
//
//	founder ──▶ c   noted, c a b     c founds when the founder is proven dead,
//	        ──▶ a   noted, c a b     a when c is dead as well, and so on
//
// A note begins with the founder itself. A newcomer that waits for a successor passes
// its note on to that one.

const (
	maxSuccessors = 8   // newcomers that the founder names
	refoundDelay  = 60  // from the founder's death on: it may have let somebody in just before
	staleAfter    = 400 // without ticks, after which others may have begun, and even ended
)

// startsWith notes that the group is to begin with a newcomer.
func (c *joins) startsWith(id string) {
	n := c.newcomers[id]
	n.starts = true
	c.newcomers[id] = n
}

// note is what a newcomer hears. A founder names those who may take its place.
func (c *joins) note() Message {
	m := Message{Kind: kindNoted}
	if !c.gathers() {
		return m
	}
	line := slices.SortedFunc(maps.Values(c.newcomers), func(a, b newcomer) int { return a.turn - b.turn })
	m.Expect, m.Newcomers = c.start.Expect, []Peer{{ID: c.self.ID, Addr: c.self.Addr}}
	for _, n := range line {
		if n.starts && len(m.Newcomers) <= maxSuccessors && (c.only == nil || !c.only(n.peer)) { // nobody could prove its death
			m.Newcomers = append(m.Newcomers, Peer{ID: n.peer.ID, Addr: n.peer.Addr})
		}
	}
	return m
}

// founding is what a newcomer knows of a group that has not begun.
type founding struct {
	first      View   // ours, if we found the group
	start      Start  // of ours
	founder    Peer   // who has noted us; none: the group has begun, or nothing is known
	successors []Peer // who may take its place, in this order
	expect     int    // with so many the group was to begin
	gone       ids    // of these, who are proven dead
	goneAt     int    // tick at which the founder was
}

// noted records that a member has heard us, or what another newcomer knows of the founder.
func (n *joining) noted(m Message) {
	passedOn := len(m.Newcomers) > 0 && m.Newcomers[0].ID != m.From
	switch {
	case !passedOn:
		n.notedAt, n.fullAt = n.now, 0
	case len(n.successors) > 0 || n.heard(2*askAgain):
		return
	}
	if len(m.Newcomers) == 0 {
		n.founder, n.successors = Peer{}, nil
		return
	}
	if n.founder.ID != m.Newcomers[0].ID {
		n.gone = ids{}
	}
	n.founder, n.successors, n.expect = m.Newcomers[0], m.Newcomers[1:], m.Expect
}

// outside reports whether a group that has begun knows that we are not ready.
func (n *joining) outside() bool { return n.held && n.notedAt > 0 && n.founder.ID == "" }

// notifySuccessor tells another newcomer that it is the first of those who live.
func (n *joining) notifySuccessor(p Peer) Message {
	return Message{
		Kind: kindNoted, From: n.self.ID, Addr: n.self.Addr, To: p.ID, Dest: p.Addr,
		Newcomers: append([]Peer{n.founder}, n.successors...), Expect: n.expect,
	}
}

// suspects returns of whose death a proof would help, when the founder does not answer.
func (n *joining) suspects() (all []Peer) {
	if len(n.successors) == 0 || n.heard(2*askAgain) {
		return nil
	}
	if !n.gone[n.founder.ID] {
		return []Peer{n.founder}
	}
	if p, ok := n.next(); ok && p.ID != n.self.ID {
		return []Peer{p}
	}
	return nil
}

// died handles a proof that somebody is dead.
func (n *joining) died(id string) {
	if n.gone == nil || n.gone[id] {
		return
	}
	n.gone[id] = true
	if id == n.founder.ID {
		n.goneAt = n.now
	}
}

// expire forgets the successors after a long stop.
func (n *joining) expire(ticks int) {
	if ticks > staleAfter {
		n.successors = nil
	}
}

// next returns who is to take the place of the founder, if that is dead and there is somebody.
func (n *joining) next() (p Peer, ok bool) {
	if !n.gone[n.founder.ID] {
		return p, false
	}
	i := slices.IndexFunc(n.successors, func(p Peer) bool { return !n.gone[p.ID] })
	if i < 0 {
		return p, false
	}
	return n.successors[i], true
}

// waits reports whether somebody is left who may begin, though the founder is dead.
func (n *joining) waits() bool {
	return slices.ContainsFunc(n.successors, func(p Peer) bool { return !n.gone[p.ID] })
}

// isSuccessor reports whether this peer is to take the founder's place, and has waited for news of
// another view for long enough.
func (n *joining) isSuccessor() bool {
	p, ok := n.next()
	return ok && p.ID == n.self.ID && n.now-n.goneAt >= refoundDelay
}

// refound founds the group anew. It does not wait for the dead.
func (a *Agreement) refound() {
	a.joins.start.Expect = a.joining.expect - len(a.joining.gone)
	a.view, a.decided = a.joining.first, true
	a.joins.latest = a.now
	a.joining.successors = nil
}

package consensus

import (
	"maps"
	"slices"
)

// Joining a group. A newcomer, a peer that is in no view yet, repeats a join request until it
// receives a view that contains it (type joining). Members collect these requests and decide when
// they justify a view change (type joinQueue). The founder is the peer that created the group; a party
// is a set of newcomers that want to be admitted by a single view change.

// A joinQueue holds the newcomers that a member knows of, and decides when to admit them.
type joinQueue struct {
	*member
	newcomers     map[string]newcomer
	witnesses     int    // number of newcomers that are witnesses
	successors    []Peer // cache of founderSuccessors; nil: not computed
	party         int    // size of the largest party announced
	crowd         int    // the most newcomers that have waited, or were announced; see crowd.go
	joined        int    // tick at which the first waiting newcomer arrived
	arrivals      int    // number of newcomers seen so far
	latest        int    // tick of the latest arrival
	start         Start  // applies if this peer is the founder
	rings         bool   // Config.Rings
	confirmed     uint64 // epoch of the last view whose ring was confirmed
	adopted       int    // tick at which the current view was adopted
	quarantineEnd int    // tick until which nobody is admitted; see failures.go
	leftOut       []Peer // the peers that caused the quarantine: left out, but possibly alive
}

const (
	settle    = 3    // ticks from the first newcomer to the change that admits it
	forget    = 80   // ticks without a request after which a newcomer is forgotten
	partyTime = 400  // longest wait for the rest of a party
	formTime  = 1200 // longest wait for a view's ring to open before newcomers may interrupt it
)

type newcomer struct {
	peer   Peer
	starts bool // it is one of the peers that the group is to start with
	turn   int  // position in the order of arrival
	heard  int  // tick of its last request
	told   int  // tick at which it was reported to our parent in the tree; 0: not yet
}

// A Start sets how long a founder waits, alone in its first view, before it admits newcomers: until
// all expected peers have arrived, or arrivals have stopped.
type Start struct {
	Expect int // number of peers to start with, including the founder
	Least  int // minimum number to start with
	Quiet  int // ticks without an arrival after which Least peers suffice
	Alone  int // ticks without an arrival after which a founder with too few gives up; 0: never
}

// add records a newcomer's request. It reports whether the parent in the tree should be notified.
func (c *joinQueue) add(p Peer, party int) (fresh bool) {
	if len(c.newcomers) == 0 {
		c.joined, c.party, c.crowd = c.now, 0, 0
	}
	n, known := c.newcomers[p.ID]
	if !known {
		c.arrivals++
		n.turn, c.latest = c.arrivals, c.now
	}
	if n.starts && n.peer.Addr != p.Addr {
		c.successors = nil
	}
	if n.peer.Witness {
		c.witnesses--
	}
	if p.Witness {
		c.witnesses++
	}
	n.peer, n.heard = p, c.now
	c.newcomers[p.ID], c.party = n, max(c.party, party)
	c.countCrowd()
	return n.told == 0 || n.heard-n.told >= retell
}

// remove forgets a newcomer, if it is one.
func (c *joinQueue) remove(id string) {
	n := c.newcomers[id]
	if n.peer.Witness {
		c.witnesses--
	}
	if n.starts {
		c.successors = nil
	}
	delete(c.newcomers, id)
}

// tick forgets newcomers that do not ask any more.
func (c *joinQueue) tick() {
	patience := forget * slowdownFor(c.crowd)
	for id, n := range c.newcomers {
		if c.now-n.heard > patience {
			c.remove(id)
		}
	}
}

// died forgets a dead peer, and ends the quarantine if no left-out peer remains.
func (c *joinQueue) died(id string) {
	c.leftOut = slices.DeleteFunc(c.leftOut, func(p Peer) bool { return p.ID == id })
	if len(c.leftOut) == 0 {
		c.quarantineEnd = 0
	}
	c.remove(id)
}

// begin handles a new view.
func (c *joinQueue) begin() {
	v := c.view
	if v.Quarantine > 0 {
		c.quarantineEnd, c.leftOut = c.now+v.Quarantine, slices.Clone(v.LeftOut)
	}
	c.adopted, c.joined = c.now, c.now
	for id, n := range c.newcomers {
		if v.has(id) {
			c.remove(id)
		} else {
			n.told = 0
			c.newcomers[id] = n
		}
	}
}

// admits reports whether newcomers are waiting and have waited long enough.
func (c *joinQueue) admits() bool {
	if len(c.newcomers) == 0 || c.now < c.quarantineEnd {
		return false
	}
	if c.view.full() && c.trainers() == len(c.newcomers) {
		return false // they wait until one of us leaves
	}
	waited := c.now - c.joined
	switch {
	case c.awaitsStart():
		here := 1 + c.trainers()
		return here >= c.start.Expect || here >= c.enough() && c.now-c.latest >= c.start.Quiet
	case c.rings && c.view.Epoch > 1 && c.confirmed < c.view.Epoch && c.now-c.adopted < formTime:
		return false // a newcomer would only delay the ring that is being opened
	case c.trainers() < c.party && waited < partyTime:
		return false
	}
	return waited >= settle
}

// awaitsStart reports whether this peer is a founder that is waiting for the initial peers.
func (c *joinQueue) awaitsStart() bool { return c.view.Epoch == 1 && c.start.Expect > 1 }

// enough returns the minimum number of peers that a founder starts with, which is at least 2.
func (c *joinQueue) enough() int { return max(c.start.Least, 2) }

// waitedInVain reports whether a founder has timed out with too few peers.
func (c *joinQueue) waitedInVain() bool {
	return c.awaitsStart() && c.start.Alone > 0 && 1+c.trainers() < c.enough() && c.now-c.latest >= c.start.Alone
}

// trainers counts the newcomers that are not witnesses.
func (c *joinQueue) trainers() int { return len(c.newcomers) - c.witnesses }

// peers returns the newcomers, sorted by ID.
func (c *joinQueue) peers() (all []Peer) {
	for _, id := range slices.Sorted(maps.Keys(c.newcomers)) {
		all = append(all, c.newcomers[id].peer)
	}
	return all
}

// awaited returns the newcomers that are not witnesses, or none if the view is full.
func (c *joinQueue) awaited() []Peer {
	if c.view.full() {
		return nil
	}
	return slices.DeleteFunc(c.peers(), func(p Peer) bool { return p.Witness })
}

// untold returns the newcomers not recently reported to the parent, and marks them as reported.
func (c *joinQueue) untold() (all []Peer) {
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
	askFew   = 4  // number of contacts that a newcomer asks at a time
	askAgain = 20 // ticks between requests once a member has acknowledged one
)

// joining is this peer's state while it is a newcomer.
type joining struct {
	*member
	contacts []string
	held     bool // Config.Held, until Enter
	party    int  // Config.Party
	founding
	asked   int // round-robin position in contacts
	askedAt int // tick of the last request
	tries   int // number of attempts
	notedAt int // tick of the last acknowledgement by a member
	crowd   int // number of newcomers that it named
	fullAt  int // see Status.FullAt
}

// interval returns the number of ticks between requests once a member has acknowledged one.
func (n *joining) interval() int { return askAgain * n.slowdown() }

// heard reports whether a member has acknowledged a request within the last intervals.
func (n *joining) heard(intervals int) bool {
	return n.notedAt > 0 && n.now-n.notedAt < intervals*n.interval()
}

// pause returns the number of ticks from one request to the next.
func (n *joining) pause() int {
	if n.notedAt > 0 {
		return n.interval()
	}
	return min(repeat<<min(n.tries, 8), n.interval())
}

// rests reports whether this peer has nothing to do for a while.
func (n *joining) rests() bool { return n.heard(1) || n.pause() > askAgain }

// ask sends join requests, with exponential backoff: to the first contact, which is most likely a
// member, and on retries also to a rotating few of the others.
func (n *joining) ask() {
	if len(n.contacts) == 0 || n.tries > 0 && n.now-n.askedAt < n.pause() {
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

// Replacing a founder. A founder admits nobody until all or most of the initial peers have arrived.
// If it dies before that, there is no view that others could continue. No training has happened
// yet, so the earliest newcomer that is still alive founds the group again. The founder's
// acknowledgement, the "noted" message, gives each newcomer the order of arrival:
//
//	founder ──▶ c   noted, c a b     c founds when the founder is proven dead,
//	        ──▶ a   noted, c a b     a when c is dead as well, and so on
//
// The list begins with the founder itself. A newcomer that waits for a successor forwards the list
// to that successor.

const (
	maxSuccessors = 8   // newcomers that the founder names
	refoundDelay  = 60  // ticks to wait after the founder's death: it may have just admitted somebody
	staleAfter    = 400 // ticks of a stop after which the others may have started, or even ended
)

// startsWith marks a newcomer as one of the initial peers.
func (c *joinQueue) startsWith(id string) {
	n := c.newcomers[id]
	if n.starts {
		return
	}
	n.starts = true
	c.newcomers[id] = n

	// The latest arrival cannot displace a successor from a full list.
	hasRoom := len(c.successors) < maxSuccessors
	if c.maySucceed(n) && (hasRoom || n.turn < c.arrivals) {
		c.successors = nil
	}
}

// ack returns the acknowledgement of a join request. A waiting founder lists its successors in it.
func (c *joinQueue) ack() Message {
	m := Message{Kind: kindNoted, Party: c.waitingCrowd()}
	if !c.awaitsStart() {
		return m
	}
	m.Expect = c.start.Expect
	m.Newcomers = append([]Peer{{ID: c.self.ID, Addr: c.self.Addr}}, c.founderSuccessors()...)
	return m
}

// founderSuccessors returns the earliest newcomers that may replace the founder. It keeps the result,
// because each of thousands of newcomers asks for it again and again.
func (c *joinQueue) founderSuccessors() []Peer {
	if c.successors != nil {
		return c.successors
	}

	c.successors = []Peer{}
	line := slices.SortedFunc(maps.Values(c.newcomers), func(a, b newcomer) int { return a.turn - b.turn })
	for _, n := range line {
		if len(c.successors) < maxSuccessors && c.maySucceed(n) {
			c.successors = append(c.successors, Peer{ID: n.peer.ID, Addr: n.peer.Addr})
		}
	}
	return c.successors
}

// maySucceed reports whether a newcomer may replace the founder. It must be one of the initial peers,
// and dialable: otherwise its own death would have no proof.
func (c *joinQueue) maySucceed(n newcomer) bool {
	return n.starts && (c.only == nil || !c.only(n.peer))
}

// founding is what a newcomer knows about a group that has not started.
type founding struct {
	first      View   // the first view, should this peer found the group
	start      Start  // Config.Start
	founder    Peer   // zero if the group has started, or nothing is known
	successors []Peer // the peers that may replace the founder, in order
	expect     int    // the founder's Start.Expect
	gone       ids    // those of the founder and its successors that are proven dead
	goneAt     int    // tick at which the founder was proven dead
}

// noted handles an acknowledgement, sent by a member or forwarded by another newcomer.
func (n *joining) noted(m Message) {
	passedOn := len(m.Newcomers) > 0 && m.Newcomers[0].ID != m.From
	switch {
	case !passedOn:
		n.notedAt, n.fullAt, n.crowd = n.now, 0, m.Party
	case len(n.successors) > 0 || n.heard(2):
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

// outside reports whether a running group has acknowledged this peer, which is held until Enter.
func (n *joining) outside() bool { return n.held && n.notedAt > 0 && n.founder.ID == "" }

// notifySuccessor returns the message that forwards the founder's list to its successor p.
func (n *joining) notifySuccessor(p Peer) Message {
	return Message{
		Kind: kindNoted, From: n.self.ID, Addr: n.self.Addr, To: p.ID, Dest: p.Addr,
		Newcomers: append([]Peer{n.founder}, n.successors...), Expect: n.expect,
	}
}

// suspects returns the peer to probe while the founder is silent: the founder, then its successor.
func (n *joining) suspects() (all []Peer) {
	if len(n.successors) == 0 || n.heard(2) {
		return nil
	}
	if n.slowdown() > 1 && n.now != n.askedAt {
		return nil // in a crowd it probes only as often as it asks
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

// next returns the first successor not proven dead, if the founder is dead.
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

// hasSuccessor reports whether a peer is left that could replace the founder.
func (n *joining) hasSuccessor() bool {
	return slices.ContainsFunc(n.successors, func(p Peer) bool { return !n.gone[p.ID] })
}

// isSuccessor reports whether this peer is to replace the founder, and refoundDelay has passed.
func (n *joining) isSuccessor() bool {
	p, ok := n.next()
	return ok && p.ID == n.self.ID && n.now-n.goneAt >= refoundDelay
}

// refound founds the group again, and no longer expects the peers that are proven dead.
func (a *Agreement) refound() {
	a.joins.start.Expect = a.joining.expect - len(a.joining.gone)
	a.view, a.decided = a.joining.first, true
	a.joins.latest = a.now
	a.joining.successors = nil
}

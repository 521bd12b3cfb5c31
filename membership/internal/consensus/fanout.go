package consensus

import (
	"maps"
	"slices"
)

// Tree communication, which keeps a view change cheap when the view has many members: fanout
// carries Paxos requests and their answers, dissemination carries the reasons for a change.

// A fanout is an inner node of the tree by which a proposer reaches a large view. It forwards a
// request to its subtree, and merges the answers into one:
//
//	proposer ── prepare (subtree: 2-9) ──▶ member 1 ── prepare ──▶ 2, 3, 4 …
//	proposer ◀─ promise (also: 2-9) ────── member 1 ◀─ promise ─── 2, 3, 4 …
//
// The subtree of a silent member is not reached until the proposer retransmits, through other
// members, to all that have not answered.
type fanout struct {
	*member
	forwarded *forwarded // the request with the highest ballot, or nil
}

// forwarded is a proposer's request that this peer has forwarded, with the answers so far.
type forwarded struct {
	request    Message          // as received
	parents    []Peer           // its latest senders, which get the answers
	told       map[string][]int // the seats in each child's subtree, by the child's ID
	began      int              // tick
	answer     Message          // all answers so far, merged
	who        ids              // members that have answered, including this one
	wait       ids              // members that have not
	unreported bool             // some answers have not been sent to the parents yet
	sent       int              // tick of the last report to the parents
}

// mostParents is the number of senders of a request that get the answers.
const mostParents = 4

// respond answers a proposer, at once or when our subtree has answered.
func (d *fanout) respond(m, answer Message) {
	e := d.forwarded
	if e == nil || e.answer.Kind != answer.Kind || e.answer.Ballot != answer.Ballot {
		if len(m.Subtree) == 0 {
			d.reply(m, answer)
			return
		}
		e = &forwarded{answer: answer, who: ids{d.self.ID: true}, wait: ids{}}
		d.forwarded = e
	}
	e.request = m
	e.unreported = true
	e.began = d.now
	e.addParent(Peer{ID: m.From, Addr: m.Addr})

	var ask []int
	all := d.view.Members()
	each(m.Subtree, all, func(seat int, p Peer) {
		if !e.who[p.ID] && !d.dead[p.ID] {
			e.wait[p.ID] = true
			ask = append(ask, seat)
		}
	})
	e.told = d.multicast(m, all, ask)
	d.finish()
}

// addParent records a sender of the request. Earlier senders keep getting the answers: a retransmission
// may only be premature, and must not cut the tree that is about to complete.
func (e *forwarded) addParent(p Peer) {
	e.parents = slices.DeleteFunc(e.parents, func(old Peer) bool { return old.ID == p.ID })
	e.parents = append(e.parents, p)
	if len(e.parents) > mostParents {
		e.parents = e.parents[1:]
	}
}

// gather handles an answer to the forwarded request.
func (d *fanout) gather(m Message) {
	e := d.forwarded
	if e == nil || e.answer.Kind != m.Kind || e.answer.Ballot != m.Ballot {
		return
	}
	e.answer = e.answer.merge(m)
	for _, id := range m.Dead {
		delete(e.wait, id)
	}
	count := func(id string) {
		if !e.who[id] { // else two that are in each other's subtree would answer for ever
			e.who[id], e.unreported = true, true
			delete(e.wait, id)
		}
	}
	count(m.From)
	each(m.Also, d.view.Members(), func(_ int, p Peer) { count(p.ID) })
	d.finish()
}

// died forwards the request to a dead child's subtree through other members.
func (d *fanout) died(id string) {
	e := d.forwarded
	if e == nil || !e.wait[id] {
		return
	}
	delete(e.wait, id)
	e.answer.Dead, e.unreported = append(slices.Clone(e.answer.Dead), id), true
	d.reroute(e.request, e.told, id)
	d.finish()
}

// tick reports partial answers while the rest is outstanding.
func (d *fanout) tick() {
	if e := d.forwarded; e != nil && e.unreported && d.now-e.sent >= repeat {
		d.report()
	}
}

// finish reports the answers if they are complete.
func (d *fanout) finish() {
	if e := d.forwarded; e != nil && e.unreported && len(e.wait) == 0 {
		d.report()
	}
}

// report sends the merged answers to the parents.
func (d *fanout) report() {
	e := d.forwarded
	e.unreported, e.sent = false, d.now
	var seats []int
	for id := range e.who {
		if id != d.self.ID {
			seats = append(seats, d.view.seat(id))
		}
	}
	slices.Sort(seats)
	m := e.answer
	m.Also = spansOf(seats)
	for _, parent := range e.parents {
		d.send(parent, m)
	}
}

// silent returns the children in told that have not answered, and are not proven dead.
func (a *member) silent(told map[string][]int, answered func(id string) bool) (out []Peer) {
	all := a.view.Members()
	for _, id := range slices.Sorted(maps.Keys(told)) {
		if !answered(id) && !a.dead[id] {
			out = append(out, all[a.view.seat(id)])
		}
	}
	return out
}

// merge combines two answers to the same ballot, keeping the accepted view with the highest ballot.
func (m Message) merge(o Message) Message {
	if o.View != nil && (m.View == nil || m.Accepted.less(o.Accepted)) {
		m.Accepted, m.View = o.Accepted, o.View
	}
	if len(o.Newcomers) > 0 {
		m.Newcomers = distinct(slices.Concat(o.Newcomers, m.Newcomers))
	}
	m.Leaving, m.Dead = union(m.Leaving, o.Leaving), union(m.Dead, o.Dead)
	m.Broken, m.Stateless = joinLinks(m.Broken, o.Broken), union(m.Stateless, o.Stateless)
	return m
}

func union(a, b []string) []string {
	if len(b) == 0 {
		return a
	}
	all := slices.Concat(a, b)
	slices.Sort(all)
	return slices.Compact(all)
}

// A dissemination carries a member's reasons for a view change (renew, leave, join) to the proposer.
// In a small view each member sends them to all others. In a large one they travel up a fixed tree,
// so the first member, which proposes, receives everything from a few children.
//
//	seat 0 ◀── 1 … 8 ◀── 9 … 72 ◀── …
//
// Dead ancestors are skipped, and each retransmission of a renew or leave skips one more.
type dissemination struct {
	*member
	joins  *joinQueue
	toldAt int // tick of the last message
	retold int // number of such retransmissions
}

// retell is the number of ticks between retransmissions of news.
const retell = 20

// parent returns the nearest live ancestor after skipping passOver of them. The root has none.
func (n *dissemination) parent(passOver int) (Peer, bool) {
	all := n.view.Members()
	for seat := n.view.seat(n.self.ID); seat > 0; {
		seat = (seat - 1) / n.few
		switch p := all[seat]; {
		case n.dead[p.ID]:
		case passOver > 0 && seat > 0:
			passOver--
		default:
			return p, true
		}
	}
	return Peer{}, false
}

// sendUp sends the pending reasons for a view change to the parent.
func (n *dissemination) sendUp() {
	m := Message{
		Kind: kindNews, Epoch: n.view.Epoch + 1, Unwanted: n.unwanted, Party: n.joins.party,
		Leaving: slices.Sorted(maps.Keys(n.leaving)), Newcomers: n.joins.untold(),
	}
	if !m.Unwanted && len(m.Leaving) == 0 && len(m.Newcomers) == 0 {
		return
	}
	if to, ok := n.parent(n.retold); ok {
		n.send(to, m)
	}
	n.toldAt = n.now
}

// receive merges a child's news, and forwards it if anything was new.
func (n *dissemination) receive(m Message) {
	fresh := m.Unwanted && !n.unwanted
	n.unwanted = n.unwanted || m.Unwanted
	for _, id := range m.Leaving {
		if n.view.has(id) && !n.leaving[id] {
			n.leaving[id], fresh = true, true
		}
	}
	for _, p := range m.Newcomers {
		if !n.view.has(p.ID) {
			fresh = n.joins.add(p, m.Party) || fresh
		}
	}
	if fresh {
		n.sendUp()
	}
}

// tick retransmits news that has not led to a new view yet.
func (n *dissemination) tick() {
	if n.now-n.toldAt < retell || !n.unwanted && len(n.leaving) == 0 && len(n.joins.newcomers) == 0 {
		return
	}
	if n.unwanted || len(n.leaving) > 0 {
		n.retold++
	}
	n.sendUp()
}

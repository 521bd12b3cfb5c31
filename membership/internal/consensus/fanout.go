package consensus

import (
	"maps"
	"slices"
)

// A fanout is an inner node of the tree by which a proposer reaches a large view. It passes a
// request on to its subtree, gathers the answers, and returns them as one:
//
//	proposer ── prepare (subtree: 2-9) ──▶ member 1 ── prepare ──▶ 2, 3, 4 …
//	proposer ◀─ promise (also: 2-9) ────── member 1 ◀─ promise ─── 2, 3, 4 …
//
// The subtree of a member that is dead or silent is not heard until the proposer asks again,
// through other members, all that have not answered.
type fanout struct {
	*member
	forwarded *forwarded // the one of the highest ballot; nil: none
}

// forwarded is a request of a proposer that this peer has passed on, and what its subtree has
// answered.
type forwarded struct {
	request    Message          // as it has come
	parent     Peer             // from whom; it gets the answers
	told       map[string][]int // to whom we have passed it, with the subtree of each
	began      int              // tick
	answer     Message          // of all who have answered, put together; its kind and ballot are theirs
	who        ids              // have answered, with us
	wait       ids              // have not
	unreported bool             // the parent does not have all answers
	sent       int              // tick at which it got some
}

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
	e.request, e.parent, e.unreported, e.began = m, Peer{ID: m.From, Addr: m.Addr}, true, d.now
	var ask []int
	all := d.view.Members()
	each(m.Subtree, all, func(seat int, p Peer) {
		if !e.who[p.ID] && !d.dead[p.ID] {
			e.wait[p.ID] = true
			ask = append(ask, seat)
		}
	})
	e.told = d.pass(m, all, ask)
	d.finish()
}

// gather handles an answer to the forwarded request.
func (d *fanout) gather(m Message) {
	e := d.forwarded
	if e == nil || e.answer.Kind != m.Kind || e.answer.Ballot != m.Ballot {
		return
	}
	e.answer = e.answer.with(m)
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

// died records that a member is dead: its subtree gets the request from others.
func (d *fanout) died(id string) {
	e := d.forwarded
	if e == nil || !e.wait[id] {
		return
	}
	delete(e.wait, id)
	e.answer.Dead, e.unreported = append(slices.Clone(e.answer.Dead), id), true
	d.passAgain(e.request, e.told, id)
	d.finish()
}

// tick gives back what is there when the others take their time.
func (d *fanout) tick() {
	if e := d.forwarded; e != nil && e.unreported && d.now-e.sent >= repeat {
		d.report()
	}
}

// finish gives back the answers when all are there.
func (d *fanout) finish() {
	if e := d.forwarded; e != nil && e.unreported && len(e.wait) == 0 {
		d.report()
	}
}

// report gives back the answers that are there.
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
	d.send(e.parent, m)
}

// silent returns those whom we have told, and who have not answered.
func (e *forwarded) silent(all []Peer) (out []Peer) {
	for _, p := range all {
		if _, told := e.told[p.ID]; told && !e.who[p.ID] {
			out = append(out, p)
		}
	}
	return out
}

// with puts another answer to the same ballot to this one: of what was accepted the
// highest counts.
func (m Message) with(o Message) Message {
	if o.View != nil && (m.View == nil || m.Accepted.less(o.Accepted)) {
		m.Accepted, m.View = o.Accepted, o.View
	}
	if len(o.Newcomers) > 0 {
		m.Newcomers = distinct(slices.Concat(o.Newcomers, m.Newcomers))
	}
	m.Leaving, m.Dead = union(m.Leaving, o.Leaving), union(m.Dead, o.Dead)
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

// A dissemination brings a member's reasons for a next view to the proposer. In a small view each
// member tells all others. In a large one it tells its parent in a fixed tree, which tells its own:
// so the first member, which proposes, hears of everything from a few.
//
//	seat 0 ◀── 1 … 8 ◀── 9 … 72 ◀── …
//
// A parent that is dead is skipped, and so is one more each time that the news has to be told
// again.
type dissemination struct {
	*member
	joins  *joins
	toldAt int // tick
	retold int // how often it had to be told again
}

// retell is after how many ticks news is told again.
const retell = 20

// parent returns who hears news from us first, after so many were passed over. The
// first member has none.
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

// tell sends the parent what it may not know.
func (n *dissemination) tell() {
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

// hear handles what a child says, and passes on what is new.
func (n *dissemination) hear(m Message) {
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
		n.tell()
	}
}

// tick tells it again while it has not led to another view, each time to somebody
// further up.
func (n *dissemination) tick() {
	if n.now-n.toldAt < retell || !n.unwanted && len(n.leaving) == 0 && len(n.joins.newcomers) == 0 {
		return
	}
	if n.unwanted || len(n.leaving) > 0 {
		n.retold++
	}
	n.tell()
}

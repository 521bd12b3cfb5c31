package consensus

import "slices"

// A proposer has the next view chosen when it is this peer's turn: the part of that name in Paxos.
// Agreement.Ready drives it by advance.
type proposer struct {
	*member
	vote  *acceptor
	joins *joins
	heard *lastHeard
	loss  *quorumLoss

	proposal  *proposal // while it has a chance
	attempts  int
	since     int // tick at which a change became wanted, or was last attempted; -1: not wanted
	yieldedAt int // tick of our last promise to another proposer

	rules
}

const (
	grace       = 12  // from a quorum's answer until those who did not answer are left out
	mostGrace   = 200 // for those who run and do not answer
	graceShare  = 4   // how many times longer the last may take than a quorum
	stagger     = 3   // from the turn of one rank to propose to that of the next
	lateTurn    = 60  // that all others leave those who have more than a few before them
	patience    = 10  // how long somebody else may propose unheard, times our attempts…
	mostPatient = 4   // …up to so many
	holdOff     = 60  // how long a proposer that we hear may keep us from proposing
)

// rules are those by which the next view is made.
type rules struct {
	grace  int
	quorum func(v View, dead, have ids) bool
	near   func(meta []byte) string // see together; may be nil
	order  []string                 // see prefer
}

// A proposal is one attempt to have the next view chosen.
type proposal struct {
	ballot   Ballot
	began    int                // tick
	staged   int                // tick since which it is prepared, or to be accepted
	promises map[string]Message // by sender, with those for whom it answers
	have     ids                // all who have promised
	quorumAt int                // tick at which enough had promised; -1 before
	view     *View
	accepts  ids
	sent     int // tick of the last sending
	rounds   int // how often it was sent
	request  Message
	told     map[string][]int // as in forwarded
}

// begin forgets all of the view before.
func (p *proposer) begin() { p.since, p.attempts, p.proposal = -1, 0, nil }

// advance proposes when it is our turn, and carries our proposal on. It returns what
// was decided, if something was.
func (p *proposer) advance(wanted bool) (decided *proposal) {
	switch {
	case p.proposal != nil:
		if p.loss.mayStand() && !p.proposal.ballot.last() {
			p.propose()
		}
		return p.drive()
	case !wanted || p.AllLeave() && !p.allDrain():
		p.since = -1
		return nil
	case p.since < 0:
		p.since = p.now
	}
	if p.now-p.since < p.turn() {
		return nil
	}
	p.propose()
	return p.drive()
}

// expire gives those who are to answer our proposal the time in which we did not read.
func (p *proposer) expire(ticks int) {
	if our := p.proposal; our != nil {
		our.began += ticks
		our.staged += ticks
		if our.quorumAt >= 0 {
			our.quorumAt += ticks
		}
	}
}

// turn returns how long this rank leaves the others the first move.
func (p *proposer) turn() int {
	before := 0
	all := p.view.Members()
	for _, m := range all[:p.view.seat(p.self.ID)] {
		if p.remains(m.ID) {
			before++
		}
	}
	if !p.remains(p.self.ID) {
		before = len(all)
	}
	wait := min(before, p.few) * stagger * p.slack()
	if before > p.few { // so many before us are not silent by chance
		wait += lateTurn + before - p.few
	}
	if p.attempts > 0 || p.vote.othersTry() {
		// More with each attempt: two who cannot hear each other would else
		// interrupt each other for ever.
		wait += patience * min(max(p.attempts, 1), mostPatient) * p.slack()
	}
	return wait
}

// propose begins a proposal with a ballot above all that we know of.
func (p *proposer) propose() {
	p.attempts++
	round := p.vote.promised.Round + 1
	if p.loss.mayStand() {
		round = max(round, lastRound)
	}
	p.proposal = &proposal{
		ballot:   Ballot{round, p.view.seat(p.self.ID)},
		began:    p.now,
		staged:   p.now,
		promises: make(map[string]Message),
		have:     ids{p.self.ID: true},
		quorumAt: -1,
		accepts:  ids{},
		sent:     p.now - repeat*p.slack(),
	}
	p.vote.promised = p.proposal.ballot
	p.proposal.promises[p.self.ID] = p.promise(p.vote.promised)
}

// promise answers a prepare, with all that this peer knows about the next view.
func (p *proposer) promise(b Ballot) Message {
	return Message{
		Kind: kindPromise, Epoch: p.view.Epoch + 1, Ballot: b, Accepted: p.vote.accepted, View: p.vote.value,
		Newcomers: p.joins.peers(), Leaving: sorted(p.leaving),
	}
}

// backOff promises a ballot of another proposer, and gives it time: more while it
// is heard, for it may be waiting for others, but not for ever, for it may not
// hear us.
func (p *proposer) backOff(b Ballot) {
	if p.vote.promised.less(b) {
		p.vote.promised = b
		p.proposal = nil
		p.since, p.yieldedAt = p.now, p.now
	} else if p.now-p.yieldedAt < holdOff*p.slack() {
		p.since = p.now
	}
}

// refused drops our proposal, which cannot win, so that the next one starts above what
// beat it. It promises nothing.
func (p *proposer) refused(b Ballot) {
	if p.proposal == nil || !p.proposal.ballot.less(b) {
		return
	}
	p.proposal = nil
	p.since = p.now
	if p.vote.promised.Round < b.Round {
		p.vote.promised = Ballot{b.Round, -1}
	}
}

// drive does the next thing for our proposal: send again, choose, or decide.
func (p *proposer) drive() (decided *proposal) {
	our := p.proposal
	if our.view == nil {
		p.choose()
	}
	if our.view != nil && p.enough(our.accepts) {
		return our
	}
	if p.now-our.sent < repeat*p.slack() {
		return nil
	}
	our.sent = p.now
	m := Message{Kind: kindPrepare, Epoch: p.view.Epoch + 1, Ballot: our.ballot}
	if our.view != nil {
		m.Kind, m.View = kindAccept, our.view
	}
	all := p.view.Members()
	var ask []int
	for seat, to := range all {
		if to.ID != p.self.ID && !p.dead[to.ID] && !(p.many() && p.answered(to.ID)) {
			ask = append(ask, seat)
		}
	}
	if len(ask) > p.few { // each time through other members
		turn := our.rounds * len(ask) / 3 % len(ask)
		ask = slices.Concat(ask[turn:], ask[:turn])
	}
	our.rounds++
	our.request, our.told = m, p.pass(m, all, ask)
	return nil
}

// unanswered returns those who have not answered our proposal as it stands.
func (p *proposer) unanswered() []Peer {
	return p.others(func(id string) bool { return !p.answered(id) })
}

// answered reports whether a member has answered it.
func (p *proposer) answered(id string) bool {
	switch our := p.proposal; {
	case our == nil:
		return false
	case our.view != nil:
		return our.accepts[id]
	default:
		return our.have[id]
	}
}

// enough reports whether the peers in have may decide under our ballot.
func (p *proposer) enough(have ids) bool {
	if p.quorum(p.view, p.lost(have, ids{p.self.ID: true}), have) {
		return true
	}
	_, survivors, missing := count(p.view, p.dead, have)
	return p.proposal.ballot.last() && survivors > 0 && missing == 0
}

// gather handles an answer to our proposal, and those that came with it.
func (p *proposer) gather(m Message) {
	our := p.proposal
	if (m.Kind == kindPromise) != (our.view == nil) {
		return
	}
	have := our.accepts
	if m.Kind == kindPromise {
		if old, ok := our.promises[m.From]; ok {
			m = m.with(old)
		}
		our.promises[m.From], have = m, our.have
	}
	have[m.From] = true
	each(m.Also, p.view.Members(), func(_ int, other Peer) { have[other.ID] = true })
}

// died records that a member is dead: its subtree gets the request from others.
func (p *proposer) died(id string) {
	if our := p.proposal; our != nil && !p.answered(id) {
		p.passAgain(our.request, our.told, id)
	}
}

// choose settles what we propose, once a quorum has promised and everybody else has
// answered, is dead, or had time enough.
func (p *proposer) choose() {
	our := p.proposal
	if !p.enough(our.have) {
		return
	}
	if our.quorumAt < 0 {
		our.quorumAt = p.now
	}
	if p.worthWaiting() {
		return
	}
	v := p.candidate()
	if !p.view.keeps(v) {
		return // nobody would be left who has the group's state
	}
	our.view, our.staged = &v, p.now
	our.sent, our.rounds = p.now-repeat*p.slack(), 0
	p.vote.accept(our.ballot, our.view)
	our.accepts[p.self.ID] = true
}

// worthWaiting reports whether a member may yet answer: any may for a while, and for longer one
// that a probe has found running.
func (p *proposer) worthWaiting() bool {
	our := p.proposal
	waited := p.now - our.quorumAt
	missing := slices.DeleteFunc(p.awaited(our.have), func(m Peer) bool { return p.gaveUp[m.ID] })
	switch {
	case len(missing) == 0 || waited >= mostGrace:
		return false
	case waited < max(p.grace, graceShare*(our.quorumAt-our.began)):
		return true
	}
	return slices.ContainsFunc(missing, func(m Peer) bool { return p.heard.runs(m.ID, p.now-p.grace) })
}

// awaited returns the members that stay and have yet to answer.
func (p *proposer) awaited(have ids) []Peer {
	return p.others(func(id string) bool { return !have[id] && p.remains(id) })
}

// allDrain reports whether all that live are to leave, and the view is of no more use: then
// they go on together until they have done what they have in hand. They call no last stand:
// others may have let newcomers in without them, since nobody waits for who leaves.
func (p *proposer) allDrain() bool { return p.unwanted && p.loss.lostQuorum < 0 && p.AllLeave() }

// remains reports whether a member is to be in the next view.
func (p *proposer) remains(id string) bool {
	return p.stays(id) || !p.dead[id] && p.allDrain()
}

// candidate returns the view that a member of the quorum may already have
// accepted, the one of the highest Ballot, or else the successor as the quorum
// sees it. A last stand takes up only what was accepted in one: it contradicts
// nothing in the old group, whose name it does not bear.
func (p *proposer) candidate() View {
	our := p.proposal
	var highest Ballot
	var v *View
	var come []Peer
	for _, m := range our.promises {
		if m.View != nil && (v == nil || highest.less(m.Accepted)) {
			highest, v = m.Accepted, m.View
		}
		come = append(come, m.Newcomers...)
		for _, l := range m.Leaving {
			p.leaving[l] = true
		}
	}
	if v != nil && (highest.last() || !our.ballot.last()) {
		return *v
	}
	stay := ids{}
	for id := range our.have {
		if p.remains(id) {
			stay[id] = true
		}
	}
	shut, leftOut := max(p.joins.quarantineEnd-p.now, 0), []Peer(nil)
	if shut > 0 {
		// One who asked late may have been let in under its old ID.
		leftOut = slices.DeleteFunc(slices.Clone(p.joins.leftOut), func(m Peer) bool { return p.view.has(m.ID) })
	}
	if out := p.awaited(stay); len(out) > 0 { // who may live
		shut, leftOut = quarantine, append(leftOut, out...)
	}
	if shut > 0 {
		come = nil
	}
	next := successor(p.view, stay, come)
	next.Peers = together(prefer(next.Peers, p.order), p.near)
	next.Quarantine, next.LeftOut = shut, leftOut
	if our.ballot.last() {
		next.Group = refound(next)
	}
	return next
}

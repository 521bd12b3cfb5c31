package consensus

import "slices"

// A proposer is the Paxos proposer for the next view, the numbered list of peers. When a change is
// wanted, members propose one after another, in the order of the view and after staggered delays.
// The proposer collects promises from a quorum, builds the next view from the members that
// answered and the waiting newcomers, and has a quorum accept it. Agreement.Ready calls advance.
type proposer struct {
	*member
	vote  *acceptor
	joins *joinQueue
	heard *lastHeard
	loss  *quorumLoss

	proposal  *proposal // the attempt in progress, or nil
	attempts  int
	since     int // tick at which a change became wanted, or was last attempted; -1: not wanted
	yieldedAt int // tick of our last promise to another proposer

	// awaitsState is set while a quorum waits for a silent member; see mayLoseState.
	awaitsState bool

	hosts hostOrder
	rules
}

// Durations are in ticks.
const (
	grace       = 12  // from a quorum's answer until silent members are left out
	mostGrace   = 200 // the same at most, even for members that answer probes
	graceShare  = 4   // the grace is at least this multiple of the time that the quorum took
	stagger     = 3   // between the turns of consecutive members to propose
	lateTurn    = 60  // extra delay for a member with more than maxDirect others before it
	patience    = 10  // backoff per attempt, and while another member proposes
	mostPatient = 4   // limit on the number of attempts that count for the backoff
	holdOff     = 60  // time for which another proposer's retransmissions postpone our turn, at first
	mostDoubled = 4   // limit on how often holdOff doubles; see holdOffTime
)

// rules are the parameters for building the next view.
type rules struct {
	grace  int
	quorum func(v View, dead, have ids) bool
	near   func(meta []byte) string // see groupNear; may be nil
	order  []string                 // see prefer

	unreached func(epoch uint64) (peers []string, hasState bool) // see Config
}

// A proposal is one attempt to have the next view chosen.
type proposal struct {
	ballot   Ballot
	began    int                // tick
	staged   int                // tick at which the current phase, prepare or accept, began
	promises map[string]Message // by sender; each may be merged from a subtree
	have     ids                // all who have promised
	quorumAt int                // tick at which enough had promised; -1 before
	view     *View              // the proposed view; nil in the prepare phase
	accepts  ids
	sent     int // tick of the last sending
	rounds   int // how often it was sent
	request  Message
	told     map[string][]int // as in forwarded
	pace
}

// reset clears the state for a new view.
func (p *proposer) reset() { p.since, p.attempts, p.proposal, p.awaitsState = -1, 0, nil, false }

// advance starts a proposal when it is this peer's turn, and drives the one in progress. It returns
// the proposal once that is decided.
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
	if p.now-p.since < p.proposeDelay() {
		return nil
	}
	p.propose()
	return p.drive()
}

// expire extends the proposal's timeouts by ticks in which this process did not run.
func (p *proposer) expire(ticks int) {
	if our := p.proposal; our != nil {
		our.began += ticks
		our.staged += ticks
		our.advancedAt += ticks
		our.calledAt += ticks
		if our.quorumAt >= 0 {
			our.quorumAt += ticks
		}
	}
}

// proposeDelay returns how many ticks this member waits before it proposes.
func (p *proposer) proposeDelay() int {
	before := p.placeInLine()
	wait := min(before, p.few) * stagger * p.treeDepth()
	if before > p.few { // it is unlikely that so many earlier members are all silent
		wait += lateTurn + before - p.few
	}
	contested := p.attempts > 0 || p.vote.hasLiveProposer()
	switch {
	case contested && p.largeView():
		wait += p.largeBackoff(before)
	case contested:
		// Back off more with each attempt, or two proposers that cannot hear each other would
		// preempt each other forever.
		wait += patience * min(max(p.attempts, 1), mostPatient) * p.treeDepth()
	}
	return wait
}

// placeInLine returns the number of members whose turn to propose comes before ours. It runs at every
// tick, so it counts the few members that go, not the many that remain.
func (p *proposer) placeInLine() int {
	if !p.remains(p.self.ID) {
		return p.view.size()
	}

	seat := p.view.seat(p.self.ID)
	isEarlier := func(id string) bool { return p.view.has(id) && p.view.seat(id) < seat }
	place := seat
	for id := range p.dead {
		if isEarlier(id) {
			place--
		}
	}
	if p.allDrain() {
		return place
	}
	for id := range p.leaving {
		if isEarlier(id) && !p.dead[id] {
			place--
		}
	}
	return place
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
		pace:     pace{advancedAt: p.now, toldDeputiesAt: p.now, toldAllAt: p.now},
	}
	p.vote.promised = p.proposal.ballot
	p.proposal.promises[p.self.ID] = p.promise(p.vote.promised)
}

// promise answers a prepare, with all that this peer knows about the next view.
func (p *proposer) promise(b Ballot) Message {
	m := Message{
		Kind: kindPromise, Epoch: p.view.Epoch + 1, Ballot: b, Accepted: p.vote.accepted, View: p.vote.value,
		Newcomers: p.joins.peers(), Leaving: sorted(p.leaving),
	}
	p.reportLinks(&m)
	return m
}

// backOff promises another proposer's ballot and postpones our turn. Its retransmissions postpone
// it further, since it may be waiting for others, but only up to holdOffTime, since it may not hear us.
func (p *proposer) backOff(b Ballot) {
	if p.vote.promised.less(b) {
		p.vote.promised = b
		p.proposal = nil
		p.since, p.yieldedAt = p.now, p.now
	} else if p.now-p.yieldedAt < p.holdOffTime() {
		p.since = p.now
	}
}

// holdOffTime returns for how many ticks the retransmissions of the promised ballot postpone our turn.
//
// A proposal takes two round trips and up to mostGrace. If the other members always wait for less, they preempt each
// other forever. So the time doubles with each round. A proposer that falls silent is replaced as quickly in any round.
func (p *proposer) holdOffTime() int {
	if p.largeView() {
		return holdOff * p.treeDepth() // "busy" messages extend the wait; see pace.go
	}
	earlierRounds := max(p.vote.promised.Round%lastRound, 1) - 1
	return max(holdOff*p.treeDepth(), holdOff<<min(earlierRounds, mostDoubled))
}

// postpone restarts the wait for our turn, because another member's proposal has advanced.
func (p *proposer) postpone() {
	p.since = p.now
	p.yieldedAt = p.now
}

// refused drops our proposal after a refusal with the higher ballot b, and makes the next one start
// above b. It promises nothing to b's proposer.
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

// drive advances the proposal: it chooses the view, detects the decision, or (re)sends the request.
func (p *proposer) drive() (decided *proposal) {
	our := p.proposal
	if our.view == nil {
		p.choose()
	}
	if our.view != nil && p.enough(our.accepts) {
		return our
	}
	p.reassure()
	p.lastCall()
	if !p.mustSend() {
		return nil
	}
	our.sent = p.now
	m := Message{Kind: kindPrepare, Epoch: p.view.Epoch + 1, Ballot: our.ballot}
	if our.view != nil {
		m.Kind, m.View = kindAccept, our.view
	}
	ask := p.recipients(func(id string) bool { return !p.largeView() || !p.answered(id) }, our.rounds)
	our.rounds++
	our.request, our.told = m, p.multicast(m, p.view.Members(), ask)
	return nil
}

// recipients returns the seats of the other members that are not proven dead, and for which want is true.
// Their order depends on the round, so that each multicast goes through other members.
func (p *proposer) recipients(want func(id string) bool, round int) (seats []int) {
	for seat, to := range p.view.Members() {
		if to.ID != p.self.ID && !p.dead[to.ID] && want(to.ID) {
			seats = append(seats, seat)
		}
	}
	if len(seats) <= p.few {
		return seats
	}
	turn := round * len(seats) / 3 % len(seats)
	return slices.Concat(seats[turn:], seats[:turn])
}

// unanswered returns the members that have not answered the current phase of our proposal.
func (p *proposer) unanswered() []Peer {
	return p.others(func(id string) bool { return !p.answered(id) })
}

// answered reports whether a member has answered the current phase.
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

// gather records an answer to our proposal, including the answers merged into it.
func (p *proposer) gather(m Message) {
	our := p.proposal
	if (m.Kind == kindPromise) != (our.view == nil) {
		return
	}
	have := our.accepts
	if m.Kind == kindPromise {
		if old, ok := our.promises[m.From]; ok {
			m = m.merge(old)
		}
		our.promises[m.From], have = m, our.have
	}
	known := len(have)
	have[m.From] = true
	each(m.Also, p.view.Members(), func(_ int, other Peer) { have[other.ID] = true })
	if len(have) > known {
		p.noteAnswer()
	}
}

// died resends the request to a dead member's subtree through other members.
func (p *proposer) died(id string) {
	if our := p.proposal; our != nil && !p.answered(id) {
		p.reroute(our.request, our.told, id)
	}
}

// choose fixes the view to propose and starts the accept phase, once a quorum has promised and
// every other member has answered, died or timed out.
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
	if p.awaitsState = p.unreached != nil && p.mayLoseState(); p.awaitsState {
		return
	}
	v := p.candidate()
	if !p.view.keeps(v) {
		return // nobody would be left who has the group's state
	}
	our.view, our.staged = &v, p.now
	our.advancedAt = p.now
	our.rounds = 0
	p.vote.accept(our.ballot, our.view)
	our.accepts[p.self.ID] = true
}

// worthWaiting reports whether to wait for more promises: during the grace period, and up to
// mostGrace for a member that answers probes. In a large view it also waits while promises keep arriving.
func (p *proposer) worthWaiting() bool {
	our := p.proposal
	waited := p.now - our.quorumAt
	missing := slices.DeleteFunc(p.awaited(our.have), func(m Peer) bool { return p.gaveUp[m.ID] })
	switch {
	case len(missing) == 0:
		return false
	case p.expectsPromises():
		return true
	case waited >= mostGrace:
		return false
	case waited < max(p.grace, graceShare*(our.quorumAt-our.began)):
		return true
	}
	return slices.ContainsFunc(missing, func(m Peer) bool { return p.heard.aliveSince(m.ID, p.now-p.grace) })
}

// awaited returns the members that stay and have yet to answer.
func (p *proposer) awaited(have ids) []Peer {
	return p.others(func(id string) bool { return !have[id] && p.remains(id) })
}

// allDrain reports whether all live peers are leaving and the view has failed. They then stay for
// another view, to finish their current work. They start no last stand: nobody waits for a leaving
// peer, so others may have admitted newcomers without them.
func (p *proposer) allDrain() bool { return p.unwanted && p.loss.lostQuorum < 0 && p.AllLeave() }

// remains reports whether a member is to be in the next view.
func (p *proposer) remains(id string) bool {
	return p.stays(id) || !p.dead[id] && p.allDrain()
}

// candidate returns the view to propose: as Paxos requires, the accepted view with the highest
// ballot among the promises, or else a new successor. A last stand (failures.go) adopts only views
// accepted in a last stand: its group has a new name, so it cannot contradict the old group.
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
	p.avoidBrokenLinks(stay)

	shut, leftOut := max(p.joins.quarantineEnd-p.now, 0), []Peer(nil)
	if shut > 0 {
		// A left-out peer that asked late may have been readmitted under its old ID.
		leftOut = slices.DeleteFunc(slices.Clone(p.joins.leftOut), func(m Peer) bool { return p.view.has(m.ID) })
	}
	if out := p.awaited(stay); len(out) > 0 { // left out, but possibly alive
		shut, leftOut = quarantine, append(leftOut, out...)
	}
	if shut > 0 {
		come = nil
	}
	next := successor(p.view, stay, come)
	isNew := func(m Peer) bool { return !p.view.has(m.ID) && !slices.Contains(p.order, m.ID) }
	next.Peers = p.hosts.restore(groupNear(prefer(next.Peers, p.order), p.near), isNew)
	next.Quarantine, next.LeftOut = shut, leftOut
	if our.ballot.last() {
		next.Group = refound(next)
	}
	return next
}

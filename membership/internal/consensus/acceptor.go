package consensus

import (
	"errors"
	"maps"
)

// The receiving side of Paxos: the acceptor, which holds this peer's promise and vote on the next
// view, and Agreement.Step, which dispatches each incoming message. A view is a numbered list of
// peers, its epoch is that number, and a seat is an index into its members.

// An acceptor is the Paxos acceptor state for the choice of the next view.
type acceptor struct {
	*member
	promised   Ballot // lower ballots are refused
	accepted   Ballot
	value      *View // the accepted view, or nil
	acceptedAt int   // tick at which it was accepted
	inquired   int   // number of inquiries sent since then
}

// message returns a message without payload about the next view.
func (v *acceptor) message(k kind) Message {
	return Message{Kind: k, Epoch: v.view.Epoch + 1, Ballot: v.promised}
}

// broadcast sends a message without payload to all other members that are not proven dead.
func (v *acceptor) broadcast(k kind) {
	for _, p := range v.others(func(string) bool { return true }) {
		v.send(p, v.message(k))
	}
}

// accept records a vote for a proposed view. b must not be below the promised ballot.
func (v *acceptor) accept(b Ballot, next *View) {
	if v.accepted != b {
		v.acceptedAt, v.inquired = v.now, 0
	}
	v.accepted, v.value = b, next
}

// inquire asks whether the accepted view was decided. It asks its parent in the tree of dissemination
// first, or the proposer in place of the root. Since that may have died, it then asks the members
// 1, 2, 4, … seats after this one.
func (v *acceptor) inquire() {
	if v.value == nil || v.now-v.acceptedAt < undecided*(v.inquired+1) {
		return
	}
	all := v.view.Members()
	own := v.view.seat(v.self.ID)
	seat := v.accepted.Rank
	switch {
	case v.inquired > 0:
		seat = (own + 1<<((v.inquired-1)%14)%len(all)) % len(all)
	case own > v.few:
		seat = (own - 1) / v.few
	}
	v.inquired++
	if p := all[seat]; p.ID != v.self.ID && !v.dead[p.ID] {
		v.send(p, v.message(kindAsk))
	}
}

// hasLiveProposer reports whether the promised ballot belongs to a member that is not proven dead.
func (v *acceptor) hasLiveProposer() bool {
	r := v.promised.Rank
	return v.promised != (Ballot{}) && r >= 0 && !v.dead[v.view.Members()[r].ID]
}

// reset clears the state for a new view.
func (v *acceptor) reset() {
	v.promised, v.accepted, v.value = Ballot{}, Ballot{}, nil
}

// Step handles one incoming message.
func (a *Agreement) Step(m Message) {
	m, err := a.unpack(m)
	if err != nil {
		switch {
		case !errors.Is(err, errBase) || a.view.Epoch == 0 || a.excluded:
		case m.Epoch <= a.view.Epoch && (m.Group == a.view.Group || descends(a.view.Group, m.Group)): // the sender is behind
			a.sendView(m)
		default: // we may be behind
			a.reply(m, a.vote.message(kindAsk))
		}
		return
	}
	if m.To != "" && m.To != a.self.ID || m.From == a.self.ID {
		return
	}
	if m.Kind == kindOver {
		a.HearEnd(m.From, End{m.Group, m.Epoch, m.Steps})
		return
	}
	if a.excluded {
		return
	}
	if a.ending.end != nil && m.Kind.expectsView() {
		a.ending.tell(Peer{ID: m.From, Addr: m.Addr})
	}
	if a.view.has(m.From) {
		a.heard.since[m.From] = a.now
	}
	if m.Kind == kindDecided {
		a.learn(*m.View, m.Ballot)
		a.passView(m)
		return
	}
	if m.Group != "" && a.view.Group != "" && m.Group != a.view.Group {
		a.fromOtherGroup(m)
		return
	}
	switch m.Kind {
	case KindJoin:
		a.handleJoin(m)
		return
	case kindAsk:
		a.sendView(m)
		return
	}
	switch next := a.view.Epoch + 1; {
	case a.view.Epoch == 0 && m.Kind == kindFull:
		a.joining.fullAt, a.joining.notedAt, a.joining.crowd = m.Limit, a.now, 0
	case a.view.Epoch == 0 && m.Kind == kindNoted:
		a.joining.noted(m)
	case a.view.Epoch == 0:
		return // not a member yet: the message is for another peer
	case m.Epoch < next:
		a.sendView(m)
	case m.Epoch > next:
		a.reply(m, a.vote.message(kindAsk))
	case a.view.has(m.From):
		a.fromMember(m)
	}
}

// fromOtherGroup handles a message from another group. If one group succeeded the other by a last
// stand (failures.go), the peer that is still in the old group is sent the new view, or asks for it.
func (a *Agreement) fromOtherGroup(m Message) {
	switch {
	case descends(m.Group, a.view.Group):
		a.reply(m, a.vote.message(kindAsk))
	case descends(a.view.Group, m.Group):
		a.sendView(m)
	default:
		a.foreign = m.Group
	}
}

// fromMember handles another member's message about the next view.
func (a *Agreement) fromMember(m Message) {
	switch m.Kind {
	case kindRenew:
		a.unwanted = true
	case kindLeave:
		a.leaving[m.From] = true
	case kindNews:
		a.dissemination.receive(m)
	case kindPrepare, kindAccept, kindBusy:
		if a.mayPropose(m) {
			a.answerProposer(m)
		}
	case kindPromise, kindAccepted:
		for _, id := range m.Dead { // the sender has proof
			if !a.dead[id] {
				a.MarkDead(id)
			}
		}
		if our := a.proposer.proposal; our != nil && our.ballot == m.Ballot {
			a.proposer.gather(m)
		} else {
			a.fanout.gather(m)
		}
	case kindRefuse:
		a.proposer.refused(m.Ballot)
	}
}

// mayPropose reports whether a ballot is its sender's own, or was passed on by another member.
func (a *Agreement) mayPropose(m Message) bool {
	all := a.view.Members()
	if r := m.Ballot.Rank; r < 0 || r >= len(all) || all[r].ID == a.self.ID {
		return false
	}
	return a.largeView() || m.Ballot.Rank == a.view.seat(m.From)
}

// answerProposer answers a prepare or accept request. A "busy" message needs no answer.
func (a *Agreement) answerProposer(m Message) {
	if m.Ballot.less(a.vote.promised) {
		a.send(a.view.Members()[m.Ballot.Rank], a.vote.message(kindRefuse))
		return
	}
	a.proposer.backOff(m.Ballot)
	if m.Kind == kindBusy {
		a.proposer.postpone()
		a.multicastSpans(m, m.Subtree)
		return
	}
	if m.Kind == kindPrepare {
		a.fanout.respond(m, a.proposer.promise(m.Ballot))
		return
	}
	if a.largeView() && a.vote.accepted != m.Ballot { // the second phase gets a wait of its own
		a.proposer.postpone()
	}
	a.vote.accept(m.Ballot, m.View)
	a.fanout.respond(m, Message{Kind: kindAccepted, Epoch: m.Epoch, Ballot: m.Ballot})
}

// passView passes a decided view on to the subtree that its message names.
func (a *Agreement) passView(m Message) {
	if len(m.Subtree) == 0 || a.excluded || a.view.Epoch != m.View.Epoch || a.view.Group != m.View.Group {
		return
	}
	a.multicastSpans(Message{Kind: kindDecided, Epoch: m.Epoch, Ballot: m.Ballot, View: m.View}, m.Subtree)
}

// handleJoin records a join request, or sends the view if the sender is already a member.
func (a *Agreement) handleJoin(m Message) {
	switch {
	case a.view.Epoch == 0 || a.ending.end != nil:
	case a.view.has(m.From) && a.largeView():
		a.latecomers.add(m.From)
	case a.view.has(m.From):
		a.sendView(m)
	case m.Held && !a.joins.awaitsStart():
		a.reply(m, a.joins.ack())
	default:
		fresh := a.joins.add(m.Newcomers[0], m.Party)
		if m.Expect > 1 {
			a.joins.startsWith(m.From)
		}
		if a.view.full() && !m.Newcomers[0].Witness {
			a.reply(m, Message{Kind: kindFull, Limit: a.view.Limit})
		} else {
			a.reply(m, a.joins.ack())
		}
		if fresh && a.largeView() {
			a.dissemination.sendUp()
		}
	}
}

// sendView sends the newest view to the sender of m, if that is behind. The reply echoes m's ballot.
func (a *Agreement) sendView(m Message) {
	if a.view.Epoch > 0 && m.Epoch <= a.view.Epoch {
		v := a.view
		behind := m.Kind == KindJoin || m.Epoch != v.Epoch || m.Group != a.before.Group
		a.reply(m, Message{Kind: kindDecided, Epoch: v.Epoch, Ballot: m.Ballot, View: &v, whole: behind})
	}
}

// learn handles a decided view. Once this peer has promised a last-stand ballot, it ignores
// decisions of the old group with a lower ballot: they may be delayed messages from dead peers.
func (a *Agreement) learn(v View, b Ballot) {
	switch {
	case a.view.Epoch > 0 && v.Group != a.view.Group && !descends(v.Group, a.view.Group):
		if !descends(a.view.Group, v.Group) {
			a.foreign = v.Group
		}
	case v.Epoch <= a.view.Epoch:
	case v.Group == a.view.Group && a.vote.promised.last() && b.less(a.vote.promised):
	default:
		a.adopt(v, b)
	}
}

// adopt installs a decided view, or marks this peer as excluded if it is not a member.
func (a *Agreement) adopt(v View, b Ballot) {
	a.chosen, a.resend = b, 0
	v = v.indexed()
	if !v.has(a.self.ID) {
		if a.view.Epoch > 0 {
			a.excluded = true
			a.before, a.view = a.view, v
			a.proposer.proposal, a.fanout.forwarded = nil, nil
		}
		return
	}
	a.before, a.view = a.view, v
	a.decided = true
	a.unwanted, a.dead = false, ids{}
	a.outwards.begin()
	maps.DeleteFunc(a.leaving, func(id string, _ bool) bool { return !v.has(id) })
	a.ending.begin()
	a.heard.begin(a.now)
	a.loss.reset()
	a.vote.reset()
	a.proposer.reset()
	a.proposer.hosts.follow(v)
	a.latecomers.begin(a.joins.waitingCrowd())
	a.joins.begin()
	a.fanout.forwarded = nil
	a.dissemination.toldAt, a.dissemination.retold = 0, 0
}

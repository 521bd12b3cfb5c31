// Package consensus lets peers agree on a sequence of views, by Paxos. A view is a numbered list of
// peers; its epoch is that number. Its members are the peers and the witnesses, which only vote,
// and a seat is an index into the members. The package has no clock, socket or goroutine: package
// membership feeds an [Agreement] ticks and messages, and sends the messages that it returns.
//
//	view.go       views, and the quorum rule
//	agreement.go  the Agreement: its API, and the work of a tick
//	acceptor.go   the Paxos acceptor; Step, which dispatches messages
//	proposer.go   the Paxos proposer: when to propose, and which view
//	links.go      leaving out one end of each link that does not open
//	order.go      giving a host that returns its former place
//	pace.go       large views: timeouts that follow the links, and keeping other proposers waiting
//	member.go     the state that all parts share, and sending
//	fanout.go     large views: requests go down a tree, and answers come back up
//	join.go       admitting newcomers; replacing a founder that dies early
//	crowd.go      many newcomers at once: asking less often
//	latecomers.go sending a large view again to newcomers that have missed it
//	failures.go   whom to probe; the last stand (a view without a quorum); members behind a NAT
//	end.go        the end of a run
//	message.go    the wire format, and delta encoding of views
//	rehearse.go   a simulator for thousands of peers
package consensus

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// An Agreement is one peer's consensus state machine. The members of view e choose view e+1 by
// single-decree Paxos (Lamport, "Paxos made simple", 2001). All are acceptors, and each may
// propose, low ranks first. Tick advances time, Step takes messages, and Ready returns the output.
//
// Messages may be lost, duplicated and reordered; unanswered ones are retransmitted. If messages arrive within a
// tick or two, a view is decided within a few ticks. Longer round trips only make that slower.
type Agreement struct {
	*member
	joining       *joining
	joins         *joinQueue
	latecomers    *latecomers
	heard         *lastHeard
	loss          *quorumLoss
	vote          *acceptor
	proposer      *proposer
	fanout        *fanout
	dissemination *dissemination
	ending        *ending

	decided bool   // a view was adopted since the last Ready
	chosen  Ballot // the ballot that decided the newest view
	resend  int    // remaining retransmissions of that decision
	foreign string // another group that has sent us a message
	wokeAt  int    // tick of the last Expire
}

// TickTime is the length of a tick, and CalmTime the interval between calls of Tick while the
// Agreement is Settled. All other durations in this package are in ticks.
const (
	TickTime = 25 * time.Millisecond
	CalmTime = 20 * TickTime
)

const (
	repeat        = 4  // between retransmissions of an unanswered message
	rebroadcast   = 3  // number of retransmissions of a decision
	inquire       = 40 // between a witness's requests for a later view
	undecided     = 8  // from accepting a view to asking whether it was decided, and between such inquiries
	answerTime    = 2  // until a member that has not answered becomes a suspect
	maxSuspects   = 64 // number of members probed at a time
	watchingSeats = 3  // the first watchingSeats*maxDirect members probe those before them
	// wakeTime is how long a peer that resumes after a stop keeps reading before it reports its
	// exclusion: its queued packets may also hold the message that the run has ended.
	wakeTime = 2
)

// A Config configures an Agreement.
type Config struct {
	Self   Peer
	Found  bool   // found a group of one
	Prefer string // View.Prefer of that group
	Limit  int    // View.Limit of that group
	Start  Start  // when a founder admits its first newcomers
	Party  int    // number of newcomers that join together, this peer included
	Held   bool   // join a running group only after Enter
	Rings  bool   // the caller opens a ring for each view, and calls Confirm when it works
	Near   func(meta []byte) string
	// Unreached returns the peers of a view to which this one's links do not open, and whether this one has the group's
	// state. It may be nil.
	Unreached func(epoch uint64) (peers []string, hasState bool)
	// Outwards reports whether a peer can only dial outwards (behind a NAT); nil means none is.
	Outwards func(Peer) bool
	// MayEnd reports whether to believe a peer that says that the run has ended; nil means any.
	MayEnd func(id string) bool
}

// New returns an Agreement without a view or, if c.Found, with a group of one.
func New(c Config) *Agreement {
	m := &member{self: c.Self, few: maxDirect, dead: ids{}, leaving: ids{}, outwards: outwards{only: c.Outwards}}
	m.outwards.begin()
	a := &Agreement{
		member: m, wokeAt: -wakeTime - 1,
		joining: &joining{member: m, held: c.Held, party: c.Party, founding: founding{start: c.Start}},
		joins:   &joinQueue{member: m, newcomers: make(map[string]newcomer), start: c.Start, rings: c.Rings},
		heard:   &lastHeard{since: make(map[string]int), probedAt: make(map[string]int)},
		loss:    &quorumLoss{member: m},
		vote:    &acceptor{member: m},
		fanout:  &fanout{member: m},
		ending:  &ending{member: m, mayEnd: c.MayEnd, missing: make(map[string]missingPeer)},
	}
	a.latecomers = &latecomers{member: m}
	a.dissemination = &dissemination{member: m, joins: a.joins}
	a.proposer = &proposer{
		member: m, vote: a.vote, joins: a.joins, heard: a.heard, loss: a.loss,
		rules: rules{quorum: quorum, grace: grace, near: c.Near, unreached: c.Unreached},
		hosts: hostOrder{near: c.Near},
	}
	a.loss.reset()
	a.proposer.reset()
	a.joining.first = View{Epoch: 1, Group: c.Self.ID, Peers: []Peer{c.Self}, Prefer: c.Prefer, Limit: c.Limit}.indexed()
	if c.Found {
		a.view, a.decided = a.joining.first, true
	}
	return a
}

// Ready returns the messages to send, the newest view, and whether that is new since the last call.
func (a *Agreement) Ready() (out []Message, v View, decided bool) {
	a.advance()
	out, decided = a.out, a.decided
	a.out, a.decided = nil, false
	return out, a.view, decided
}

// advance runs the proposer and adopts what it decides, unless the run has ended.
func (a *Agreement) advance() {
	if a.excluded || a.view.Epoch == 0 || a.ending.end != nil {
		return
	}
	if p := a.proposer.advance(a.wanted()); p != nil {
		a.adopt(*p.view, p.ballot)
		if a.resend = rebroadcast; a.largeView() && !a.excluded {
			a.resend = 0 // a member that misses it asks
		}
		a.announce()
	}
}

// announce sends the newest view to its members and to those it removed. In a large view only a few
// of the removed are notified; the others ask.
func (a *Agreement) announce() {
	v := a.view
	m := Message{Kind: kindDecided, Epoch: v.Epoch, Ballot: a.chosen, View: &v}
	if len(a.before.Members()) > a.few+1 || a.largeView() {
		a.multicastSpans(m, []span{{0, len(v.Members())}})
		told := 0
		for _, p := range a.before.Members() {
			if told < a.few && !v.has(p.ID) && !a.dead[p.ID] && p.ID != a.self.ID {
				told++
				a.send(p, m)
			}
		}
		return
	}
	told := ids{a.self.ID: true}
	for _, p := range slices.Concat(a.before.Members(), v.Members()) {
		if !told[p.ID] {
			told[p.ID] = true
			a.send(p, m)
		}
	}
}

// Tick advances time by one tick, and runs timeouts and retransmissions.
func (a *Agreement) Tick() {
	a.now++
	a.loss.watch(a.wanted())
	a.joins.tick()
	switch {
	case a.excluded:
		if a.resend > 0 { // we decided our own exclusion, and may be the only one who knows
			a.resend--
			a.announce()
		}
	case a.view.Epoch == 0:
		if a.joining.isSuccessor() {
			a.refound()
		} else {
			a.joining.ask()
		}
	default:
		a.resendLost()
	}
}

// Pass advances time by ticks that were skipped while the Agreement was Settled.
func (a *Agreement) Pass(ticks int) { a.now += ticks }

// Expire advances time by ticks that were missed because this process was stopped, got no CPU, or
// its machine slept.
func (a *Agreement) Expire(ticks int) {
	a.now += ticks
	a.wokeAt = a.now
	a.joining.expire(ticks)
	a.loss.expire(ticks)
	a.proposer.expire(ticks)
}

// Settled reports whether the Agreement is idle: ticks do nothing until a message arrives.
func (a *Agreement) Settled() bool {
	if a.view.Epoch == 0 {
		return a.joining.rests()
	}
	quiet := a.proposer.proposal == nil && a.fanout.forwarded == nil && a.vote.value == nil && a.resend == 0 && a.loss.lostQuorum < 0 && a.ending.end == nil
	return quiet && !a.excluded && !a.self.Witness && a.now >= a.ending.seekTill && a.now >= a.joins.quarantineEnd &&
		len(a.joins.newcomers) == 0 && len(a.latecomers.askedAt) == 0 && !a.wanted()
}

// resendLost retransmits messages that may have been lost.
func (a *Agreement) resendLost() {
	if a.resend > 0 {
		a.resend--
		a.announce()
	}
	if a.self.Witness && a.now%inquire == 0 {
		a.vote.broadcast(kindAsk) // a witness has no ring whose failure would signal a new view
	}
	if a.largeView() {
		a.latecomers.serve()
		if !a.proposer.hasYielded() { // else the view is changing already
			a.dissemination.tick()
		}
		if a.proposer.proposal == nil {
			a.vote.inquire()
		}
	}
	a.fanout.tick()
	if a.now%repeat != 0 {
		return
	}
	if a.unwanted && !a.largeView() {
		a.vote.broadcast(kindRenew)
	}
	if a.leaving[a.self.ID] && !a.largeView() {
		a.vote.broadcast(kindLeave)
	}
	if a.loss.lostQuorum >= 0 { // ask all contacts for a later view
		for _, addr := range a.joining.contacts {
			a.send(Peer{Addr: addr}, a.vote.message(kindAsk))
		}
	}
	if a.ending.finished {
		a.ending.remind()
	}
}

// wanted reports whether there is a reason to change the view.
func (a *Agreement) wanted() bool {
	return a.view.Epoch > 0 && (a.unwanted || len(a.leaving) > 0 || len(a.dead)+len(a.gaveUp) > 0 || a.joins.admits())
}

// spread sends a renew or leave request: to all members, or in a large view up the tree.
func (a *Agreement) spread(k kind) {
	if a.largeView() {
		a.dissemination.sendUp()
	} else {
		a.vote.broadcast(k)
	}
}

// SetContacts sets the addresses that a newcomer asks to join, and that a member without a quorum
// asks for later views.
func (a *Agreement) SetContacts(addrs []string) { a.joining.contacts = addrs }

// Enter lifts Config.Held, so that a newcomer may join a running group.
func (a *Agreement) Enter() {
	if a.joining.outside() {
		a.joining.tries, a.joining.notedAt = 0, 0 // it asks at once
	}
	a.joining.held = false
}

// Expect changes how many peers a founder waits for.
func (a *Agreement) Expect(peers int) { a.joins.start.Expect = peers }

// BeginsAlone reports whether this peer is in the first view, and waits for nobody.
func (a *Agreement) BeginsAlone() bool { return a.view.Epoch == 1 && !a.joins.awaitsStart() }

// Prefer sets the rank order, by ID, of the views that this peer proposes.
func (a *Agreement) Prefer(order []string) { a.proposer.order = order }

// Renew requests a successor of the given view, unless it already has one.
func (a *Agreement) Renew(epoch uint64) {
	if epoch == a.view.Epoch && epoch > 0 && !a.unwanted && !a.excluded {
		a.unwanted = true
		a.spread(kindRenew)
	}
}

// Confirm records that the view's ring works, so all its members are alive and still in it.
func (a *Agreement) Confirm(epoch uint64) {
	if epoch == a.view.Epoch {
		a.heard.all, a.joins.confirmed = a.now, epoch
		a.loss.confirmAlive()
	}
}

// Leave requests a view without this peer.
func (a *Agreement) Leave() {
	if a.view.Epoch > 0 && !a.leaving[a.self.ID] && !a.excluded {
		a.leaving[a.self.ID] = true
		a.spread(kindLeave)
	}
}

// MarkDead handles a proof that a peer has died.
func (a *Agreement) MarkDead(id string) {
	if a.view.has(id) && id != a.self.ID {
		a.dead[id] = true
		a.loss.countDead()
		a.proposer.died(id)
		a.fanout.died(id)
	}
	if a.view.Epoch == 0 {
		a.joining.died(id)
	}
	a.joins.died(id)
	a.ending.died(id)
}

// MarkAlive records that a member has answered a probe: it is slow, not dead.
func (a *Agreement) MarkAlive(id string) {
	if a.view.has(id) {
		a.heard.probedAt[id] = a.now
	}
}

// A Status is the state that the caller may have to act on, besides messages and views.
type Status struct {
	View       View   // the newest
	Wanted     bool   // a view change is wanted; see Reason
	Voted      Ballot // the highest ballot promised for the next view
	Excluded   bool   // View does not contain this peer
	LeftOut    bool   // Excluded, and more than wakeTime ticks have passed since the last Expire
	Told       bool   // this peer has no decision left to announce
	LostQuorum bool   // too few members are left to decide; others may know of a later view
	Paused     bool   // LostQuorum, and this peer must not start a last stand
	Abandoned  bool   // LostQuorum, and all remaining peers are leaving, this one included
	End        *End   // set if another peer or a launcher has reported the end of the run
	Heard      bool   // a member has acknowledged this peer's join request
	Outside    bool   // the group is running, and admits this peer only after Enter
	Unbegun    bool   // the group has not started: if the founder dies, a newcomer takes its place
	Alone      bool   // this peer is a founder and has timed out waiting for enough newcomers
	FullAt     int    // the peer limit of a group that is too full to admit this peer; else 0
}

// Status returns the current status.
func (a *Agreement) Status() Status {
	s := Status{
		View: a.view, Wanted: !a.excluded && a.wanted(), Voted: a.vote.promised, Excluded: a.excluded, LeftOut: a.excluded && a.now-a.wokeAt > wakeTime, Told: a.resend == 0,
		LostQuorum: a.loss.lostQuorum >= 0, Paused: a.loss.pauses(), Heard: a.joining.heard(2), FullAt: a.joining.fullAt,
		Outside: a.view.Epoch == 0 && a.joining.outside(), Unbegun: a.joining.hasSuccessor(), Alone: a.joins.waitedInVain(),
		Abandoned: a.loss.lostQuorum >= 0 && a.leaving[a.self.ID] && a.AllLeave(),
	}
	if !a.ending.finished {
		s.End = a.ending.end
	}
	return s
}

// Stranded reports whether this peer has been paused without a quorum for more than ticks, and has
// listened for more than listenTime since it last resumed from a stop.
func (a *Agreement) Stranded(ticks int) bool {
	listened := a.now-a.loss.lostQuorum > listenTime
	return a.loss.pauses() && !a.excluded && a.now-a.loss.fewSince > ticks && listened
}

// Foreign returns the name of another group that has sent a message since the last call, or "".
func (a *Agreement) Foreign() string {
	group := a.foreign
	a.foreign = ""
	return group
}

// Reason describes why a view change is wanted.
func (a *Agreement) Reason() string {
	var all []string
	if a.unwanted {
		all = append(all, "its ring is of no use")
	}
	if len(a.dead) > 0 {
		all = append(all, "dead: "+strings.Join(sorted(a.dead), ", "))
	}
	if len(a.gaveUp) > 0 {
		all = append(all, "silent for long: "+strings.Join(sorted(a.gaveUp), ", "))
	}
	if len(a.leaving) > 0 {
		all = append(all, "leaving: "+strings.Join(sorted(a.leaving), ", "))
	}
	if a.joins.admits() {
		var come []string
		for _, p := range a.joins.peers() {
			come = append(come, p.ID)
		}
		all = append(all, fmt.Sprintf("%d coming: %s", len(come), strings.Join(come, ", ")))
	}
	return strings.Join(all, "; ")
}

// Package consensus lets peers agree on views, one after the other. It has no clock, no socket and
// no goroutine: an [Agreement] is given ticks and messages, and returns the messages to send. The
// members of a view are its peers and its witnesses, and a seat is an index into them.
//
//	view.go       what a view is, and whose votes suffice for the next one (quorum)
//	agreement.go  the Agreement: what the layer above calls, and what a tick does
//	acceptor.go   Paxos: what this peer has promised and accepted; Step handles messages
//	proposer.go   Paxos: whose turn it is to propose, and what
//	member.go     the state that all parts share, and sending
//	fanout.go     large views: requests go down a tree, and answers come back up
//	join.go       how a newcomer asks, and when it is let in; a founder that dies early
//	failures.go   whom to probe; the last stand; members that cannot be dialed
//	end.go        the end of a run
//	message.go    the messages, and a view written as the change of the one before
//	rehearse.go   thousands of simulated peers in one process
package consensus

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// An Agreement chooses views, one after the other. The members of view e choose
// view e+1 by single-decree Paxos (Lamport, "Paxos made simple", 2001). They are
// the acceptors; each may propose, the first ranks first. Time comes in through Tick,
// messages through Step, and go out through Ready.
type Agreement struct {
	*member
	joining       *joining
	joins         *joins
	heard         *lastHeard
	loss          *quorumLoss
	vote          *acceptor
	proposer      *proposer
	fanout        *fanout
	dissemination *dissemination
	ending        *ending

	decided bool   // a view was adopted since the last Ready
	chosen  Ballot // with which the newest view was decided
	resend  int    // times that we still announce it
	foreign string // a group other than ours that talked to us
	wokeAt  int    // tick of the last Expire
}

// TickTime is how long a tick lasts, and CalmTime from one to the next while nothing is to
// be done. All other times here are in ticks.
const (
	TickTime = 25 * time.Millisecond
	CalmTime = 20 * TickTime
)

const (
	repeat        = 4  // between two sendings of what was not answered
	rebroadcast   = 3  // times that a decision is sent again
	inquire       = 40 // between two questions of a witness whether there is a later view
	undecided     = 8  // from what was accepted to the question whether it was decided, and between two
	answerTime    = 2  // that members have to answer before they are suspects
	maxSuspects   = 64 // that are probed at a time
	watchingSeats = 3  // times maxDirect: so many of the first seats probe those before them
	// wakeTime is how long a peer that was stopped, and learns that it was left out, reads
	// on: the message that the run is over may be among its packets, too.
	wakeTime = 2
)

// A Config says who takes part in an Agreement, and how.
type Config struct {
	Self   Peer
	Found  bool   // begin with a group of one…
	Prefer string // …in which this peer is preferred, see View…
	Limit  int    // …and which has this limit
	Start  Start  // for whom a founder waits
	Party  int    // how many newcomers this peer is one of
	Held   bool   // as a newcomer: come into a group that has begun only after Enter
	Rings  bool   // Confirm says when a view works
	Near   func(meta []byte) string
	// Outwards reports whether a peer can only dial outwards; nil: nobody is such.
	Outwards func(Peer) bool
}

// New begins without a view, or with a group of one.
func New(c Config) *Agreement {
	m := &member{self: c.Self, few: maxDirect, dead: ids{}, leaving: ids{}, outwards: outwards{only: c.Outwards}}
	m.outwards.begin()
	a := &Agreement{
		member: m, wokeAt: -wakeTime - 1,
		joining: &joining{member: m, held: c.Held, party: c.Party, founding: founding{start: c.Start}},
		joins:   &joins{member: m, newcomers: make(map[string]newcomer), start: c.Start, rings: c.Rings},
		heard:   &lastHeard{since: make(map[string]int), probedAt: make(map[string]int)},
		loss:    &quorumLoss{member: m},
		vote:    &acceptor{member: m},
		fanout:  &fanout{member: m},
		ending:  &ending{member: m, missing: make(map[string]missingPeer)},
	}
	a.dissemination = &dissemination{member: m, joins: a.joins}
	a.proposer = &proposer{
		member: m, vote: a.vote, joins: a.joins, heard: a.heard, loss: a.loss,
		rules: rules{quorum: quorum, grace: grace, near: c.Near},
	}
	a.loss.begin()
	a.proposer.begin()
	a.joining.first = View{Epoch: 1, Group: c.Self.ID, Peers: []Peer{c.Self}, Prefer: c.Prefer, Limit: c.Limit}.indexed()
	if c.Found {
		a.view, a.decided = a.joining.first, true
	}
	return a
}

// Ready returns what is to be sent, and the newest view if it is new.
func (a *Agreement) Ready() (out []Message, v View, decided bool) {
	a.advance()
	out, decided = a.out, a.decided
	a.out, a.decided = nil, false
	return out, a.view, decided
}

// advance proposes when it is our turn, unless the run is over: no view will follow from us.
func (a *Agreement) advance() {
	if a.excluded || a.view.Epoch == 0 || a.ending.end != nil {
		return
	}
	if p := a.proposer.advance(a.wanted()); p != nil {
		a.adopt(*p.view, p.ballot)
		if a.resend = rebroadcast; a.many() && !a.excluded {
			a.resend = 0 // a member that misses it asks
		}
		a.announce()
	}
}

// announce sends the newest view to those whom it concerns. Of those who are not in
// it a few are told; the others ask.
func (a *Agreement) announce() {
	v := a.view
	m := Message{Kind: kindDecided, Epoch: v.Epoch, Ballot: a.chosen, View: &v}
	if len(a.before.Members()) > a.few+1 || a.many() {
		a.passOn(m, []span{{0, len(v.Members())}})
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

// Tick lets one tick pass.
func (a *Agreement) Tick() {
	a.now++
	a.loss.watch(a.wanted())
	a.joins.tick()
	switch {
	case a.excluded:
		if a.resend > 0 { // we decided that ourselves, and nobody else may know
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

// Pass lets ticks pass in which nothing was to be done.
func (a *Agreement) Pass(ticks int) { a.now += ticks }

// Expire says that time has passed without ticks: this process was stopped, had no
// processor, or its machine slept.
func (a *Agreement) Expire(ticks int) {
	a.now += ticks
	a.wokeAt = a.now
	a.joining.expire(ticks)
	a.loss.expire(ticks)
	a.proposer.expire(ticks)
}

// Settled reports whether the next ticks will do nothing unless a message comes.
func (a *Agreement) Settled() bool {
	if a.view.Epoch == 0 {
		return a.joining.heard(askAgain) // we are waited for, or wait
	}
	quiet := a.proposer.proposal == nil && a.fanout.forwarded == nil && a.vote.value == nil && a.resend == 0 && a.loss.lostQuorum < 0 && a.ending.end == nil
	return quiet && !a.excluded && !a.self.Witness && a.now >= a.ending.seekTill && a.now >= a.joins.quarantineEnd &&
		len(a.joins.newcomers) == 0 && !a.wanted()
}

// resendLost sends again what may have been lost.
func (a *Agreement) resendLost() {
	if a.resend > 0 {
		a.resend--
		a.announce()
	}
	if a.self.Witness && a.now%inquire == 0 {
		a.vote.tell(kindAsk) // no ring tells it that the others have gone on
	}
	if a.many() {
		a.dissemination.tick()
		if a.proposer.proposal == nil {
			a.vote.inquire()
		}
	}
	a.fanout.tick()
	if a.now%repeat != 0 {
		return
	}
	if a.unwanted && !a.many() {
		a.vote.tell(kindRenew)
	}
	if a.leaving[a.self.ID] && !a.many() {
		a.vote.tell(kindLeave)
	}
	if a.loss.lostQuorum >= 0 { // ask everybody we can think of for a later view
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

// spread tells the others what has changed: that a change is wanted, or who leaves.
func (a *Agreement) spread(k kind) {
	if a.many() {
		a.dissemination.tell()
	} else {
		a.vote.tell(k)
	}
}

// SetContacts says whom a newcomer asks to be let in, and who else may know of
// later views.
func (a *Agreement) SetContacts(addrs []string) { a.joining.contacts = addrs }

// Enter lets a newcomer come into a group that has begun.
func (a *Agreement) Enter() {
	if a.joining.outside() {
		a.joining.tries, a.joining.notedAt = 0, 0 // it asks at once
	}
	a.joining.held = false
}

// Expect changes how many peers a founder waits for.
func (a *Agreement) Expect(peers int) { a.joins.start.Expect = peers }

// BeginsAlone reports whether this peer is in the first view, and waits for nobody.
func (a *Agreement) BeginsAlone() bool { return a.view.Epoch == 1 && !a.joins.gathers() }

// Prefer says in which order peers should stand in the next views.
func (a *Agreement) Prefer(order []string) { a.proposer.order = order }

// Renew says that a view is of no more use.
func (a *Agreement) Renew(epoch uint64) {
	if epoch == a.view.Epoch && epoch > 0 && !a.unwanted && !a.excluded {
		a.unwanted = true
		a.spread(kindRenew)
	}
}

// Confirm records that all members of a view are with us.
func (a *Agreement) Confirm(epoch uint64) {
	if epoch == a.view.Epoch {
		a.heard.all, a.joins.confirmed = a.now, epoch
		a.loss.confirmAlive()
	}
}

// Leave asks the others to go on without us.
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

// Runs records that a peer has answered a probe: it runs, and is only slow.
func (a *Agreement) Runs(id string) {
	if a.view.has(id) {
		a.heard.probedAt[id] = a.now
	}
}

// A Status is what a node may have to act on, beside messages and views.
type Status struct {
	View       View   // the newest
	Wanted     bool   // another one is wanted; Reason says why
	Voted      Ballot // the highest ballot promised in the choice of the next
	Excluded   bool   // it is without this peer…
	LeftOut    bool   // …which has read its mail since it last woke
	Told       bool   // this peer has no decision left to announce
	LostQuorum bool   // too few are left to decide: others may know of a later view
	Paused     bool   // and this peer must not call a last stand
	Abandoned  bool   // we want to leave, and nobody is left who could decide on a view without us
	End        *End   // the run is over, as others say
	Heard      bool   // a member knows that we want in
	Outside    bool   // and lets us in only when we want to Enter
	Unbegun    bool   // the group has not begun: if the founder dies, a newcomer takes its place
	Alone      bool   // we have founded a group, and waited in vain for those with whom it was to begin
	FullAt     int    // how many peers the group has, which cannot let us in; 0: not so
}

// Status returns how things are.
func (a *Agreement) Status() Status {
	s := Status{
		View: a.view, Wanted: !a.excluded && a.wanted(), Voted: a.vote.promised, Excluded: a.excluded, LeftOut: a.excluded && a.now-a.wokeAt > wakeTime, Told: a.resend == 0,
		LostQuorum: a.loss.lostQuorum >= 0, Paused: a.loss.pauses(), Heard: a.joining.heard(2 * askAgain), FullAt: a.joining.fullAt,
		Outside: a.view.Epoch == 0 && a.joining.outside(), Unbegun: a.joining.waits(), Alone: a.joins.waitedInVain(),
		Abandoned: a.loss.lostQuorum >= 0 && a.leaving[a.self.ID] && a.AllLeave(),
	}
	if !a.ending.finished {
		s.End = a.ending.end
	}
	return s
}

// Stranded reports whether this peer may call no last stand, and has asked around
// for so many ticks in vain, and listened for a while since it woke last.
func (a *Agreement) Stranded(ticks int) bool {
	listened := a.now-a.loss.lostQuorum > listenTime
	return a.loss.pauses() && !a.excluded && a.now-a.loss.fewSince > ticks && listened
}

// Foreign returns a group other than ours that has talked to us since the last call.
func (a *Agreement) Foreign() string {
	group := a.foreign
	a.foreign = ""
	return group
}

// Reason says why a change of view is wanted.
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

package consensus

// The timing of a proposal in a large view. A phase there takes a round trip for each level of the
// tree, which on slow links is longer than any timeout that suits fast ones. So the proposer measures
// the round trip, and counts its timeouts from the latest new answer. The other members must not
// interrupt it meanwhile, because a higher ballot discards all its work. So for as long as its proposal
// advances, it sends them "busy" messages, each of which restarts their wait:
//
//   - The deputies, the first members in line to propose, get them directly and often. When the messages
//     stop, the deputies take their turns after a short wait.
//   - All other members get them down the tree and rarely, and wait for several intervals.

const (
	mostRoundTrip = 100 // limit on a measured round trip, in ticks; more is a partition or a stop
	busyInterval  = 100 // ticks between two "busy" messages to all members
	fewMissing    = 512 // up to so many missing members get the last call before a retransmission
	resendTrips   = 2   // round trips without a new answer until the request is sent again
	graceTrips    = 6   // round trips without a new answer until silent members may be left out
)

// A pace holds the timers of a proposal. In a small view nothing is measured, and roundTrip stays 0.
type pace struct {
	roundTrip  int  // ticks from the first request to the first answer
	measured   bool // an answer has arrived
	advancedAt int  // tick of the latest new answer, or at which the phase began

	called   bool // the last call has been sent
	calledAt int  // tick of the last call

	toldDeputiesAt int // tick of the last "busy" to the deputies
	toldAllAt      int // tick of the last "busy" to all members
	toldAll        int // number of those
}

// noteAnswer records that our proposal has got an answer from a member that had not answered before.
func (p *proposer) noteAnswer() {
	if !p.largeView() {
		return
	}
	our := p.proposal
	our.advancedAt = p.now
	if !our.measured {
		our.measured = true
		our.roundTrip = min(p.now-our.began, mostRoundTrip)
	}
}

// answeredWithin reports whether a new answer has arrived, or the phase has begun, within some round trips.
func (p *proposer) answeredWithin(trips int) bool {
	return p.now-p.proposal.advancedAt < trips*p.proposal.roundTrip
}

// mustSend reports whether it is time to send the request of the current phase, or to send it again.
func (p *proposer) mustSend() bool {
	our := p.proposal
	if our.rounds == 0 {
		return true
	}
	return p.now-our.sent >= p.resendInterval() && !p.answeredWithin(resendTrips)
}

// resendInterval returns the least number of ticks between two sendings of a request. In a large view it
// grows until the first answer arrives.
func (p *proposer) resendInterval() int {
	our := p.proposal
	interval := repeat * p.treeDepth()
	if p.largeView() && !our.measured {
		return interval * min(our.rounds, mostPatient)
	}
	return max(interval, resendTrips*our.roundTrip)
}

// lastCall sends the prepare directly to each missing member, once, when a quorum has promised and the
// tree yields no more answers. Without it a live member behind silent ones could be left out.
func (p *proposer) lastCall() {
	our := p.proposal
	if !p.largeView() || our.called || our.view != nil || our.quorumAt < 0 {
		return
	}
	quiet := p.now - our.advancedAt
	if quiet <= max(repeat, resendTrips*our.roundTrip) {
		return
	}
	missing := p.awaited(our.have)
	if len(missing) > fewMissing && quiet < 2*p.resendInterval() { // a retransmission is cheaper
		return
	}

	our.called = true
	our.calledAt = p.now
	for _, m := range missing {
		p.send(m, Message{Kind: kindPrepare, Epoch: p.view.Epoch + 1, Ballot: our.ballot})
	}
}

// expectsPromises reports whether promises may still be on their way in a large view.
func (p *proposer) expectsPromises() bool {
	our := p.proposal
	switch {
	case !p.largeView():
		return false
	case !our.called || p.answeredWithin(graceTrips):
		return true
	}
	return p.now-our.calledAt < max(answerTime, resendTrips*our.roundTrip)
}

// reassure sends "busy" when that is due. It stops when the proposal is stuck, so that another member may try.
func (p *proposer) reassure() {
	our := p.proposal
	stuck := p.now-our.advancedAt > max(mostGrace, graceTrips*our.roundTrip)
	if !p.largeView() || stuck || p.loss.pauses() {
		return
	}
	busy := Message{Kind: kindBusy, Epoch: p.view.Epoch + 1, Ballot: our.ballot}

	if p.now-our.toldDeputiesAt >= repeat*p.treeDepth() {
		our.toldDeputiesAt = p.now
		for _, deputy := range p.otherDeputies() {
			p.send(deputy, busy)
		}
	}

	if p.now-our.toldAllAt >= busyInterval {
		our.toldAllAt = p.now
		our.toldAll++
		// Once most members have promised, the tree avoids the rest: a silent one would hide its subtree.
		passesOn := func(id string) bool { return our.quorumAt < 0 || our.have[id] }
		p.multicast(busy, p.view.Members(), p.recipients(passesOn, our.toldAll))
	}
}

// otherDeputies returns the deputies other than this peer.
func (p *proposer) otherDeputies() (out []Peer) {
	place := 0
	for _, m := range p.view.Members() {
		if place == p.deputies() {
			break
		}
		if !p.remains(m.ID) {
			continue
		}
		place++
		if m.ID != p.self.ID {
			out = append(out, m)
		}
	}
	return out
}

// deputies returns the number of members, counted from the first in line, that watch over the proposer.
func (a *member) deputies() int { return watchingSeats*a.few + 1 }

// largeBackoff returns how many ticks a member of a large view, with the given place in line, adds to
// its turn after an attempt by any member. Ballots count the attempts of all members together.
func (p *proposer) largeBackoff(place int) int {
	attempts := int(min(max(p.vote.promised.Round, 1), mostPatient))
	if place < p.deputies() {
		return attempts * patience * p.treeDepth()
	}
	return attempts * busyInterval * (p.treeDepth() + 1)
}

// hasYielded reports whether this peer has recently promised a ballot to a proposer that may be alive.
func (p *proposer) hasYielded() bool {
	return p.vote.hasLiveProposer() && p.now-p.yieldedAt < holdOff*p.treeDepth()
}

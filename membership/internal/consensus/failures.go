package consensus

import (
	"fmt"
	"slices"
	"strings"
)

// Suspects returns the members whose death, if it were proven, would let a change of view go on;
// the layer above probes them. This file has all that follows from silence and death: whom to
// probe, when to report a pause, the last stand, and the rule for members that cannot be dialed.
func (a *Agreement) Suspects() []Peer {
	var out []Peer
	if a.excluded {
		return nil
	}
	if a.view.Epoch == 0 {
		return a.joining.suspects()
	}
	if a.now < a.joins.quarantineEnd && len(a.joins.newcomers) > 0 {
		out = slices.Clone(a.joins.leftOut)
	} else if a.now < a.ending.seekTill {
		out = a.ending.absent()
	}
	if !a.wanted() {
		return out
	}
	if a.many() {
		return append(out, a.suspectsOfMany()...)
	}
	if a.late() { // it waits for others to decide, who may have died after their vote
		return append(out, a.others(func(string) bool { return true })...)
	}
	return append(out, a.proposer.unanswered()...)
}

const (
	unheard    = 24 // ticks without a message after which a member is missing
	pauseAfter = 40 // from a wanted change until a pause is reported
)

// suspectsOfMany is Suspects in a large view, where not all probe all: a proposer and an inner node
// probe those that do not answer, and the next proposers in turn those before them.
func (a *Agreement) suspectsOfMany() (out []Peer) {
	if our := a.proposer.proposal; our != nil {
		if a.now-our.staged < answerTime {
			return nil
		}
		out = a.proposer.unanswered()
		return out[:min(len(out), maxSuspects)]
	}
	all := a.view.Members()
	if e := a.fanout.forwarded; e != nil && len(e.wait) > 0 && a.now-e.began >= answerTime {
		return e.silent(all)
	}
	seat := a.view.seat(a.self.ID)
	if seat > watchingSeats*a.few || a.now-a.proposer.since < answerTime {
		return nil
	}
	for _, p := range all[:seat] {
		if len(out) < a.few && !a.dead[p.ID] && a.heard.last(p.ID) < a.proposer.since {
			out = append(out, p)
		}
	}
	return out
}

// Stalled returns the members for whom the change of the view waits, and for how
// many ticks none of them has been heard of. None are missing while a change may
// yet come about.
func (a *Agreement) Stalled() (missing []Peer, ticks int) {
	wantedAt := a.loss.wantedAt
	if a.view.Epoch == 0 || a.excluded || wantedAt < 0 || a.now-wantedAt < a.stallTicks() || a.many() && a.proposer.proposal == nil {
		return nil, 0
	}
	have := ids{a.self.ID: true}
	last := 0
	for _, p := range a.view.Members() {
		switch heard := a.heard.last(p.ID); {
		case p.ID == a.self.ID || a.dead[p.ID]:
		case a.now-heard <= unheard || a.many() && a.proposer.answered(p.ID): // in a large view most answer through others
			have[p.ID] = true
		default:
			missing, last = append(missing, p), max(last, heard)
		}
	}
	if len(missing) == 0 || quorum(a.view, a.lost(have, have), have) {
		return nil, 0
	}
	return missing, a.now - last
}

// stallTicks is how long a change of view may wait before Stalled reports it. It is longer where
// members that can only dial outwards may be given up first.
func (a *Agreement) stallTicks() int {
	for _, p := range a.view.Members() {
		if a.only != nil && a.only(p) {
			return pauseAfter*a.slack() + silence
		}
	}
	return pauseAfter * a.slack()
}

// lastHeard is who was heard of, and when.
type lastHeard struct {
	all      int            // tick at which all members were heard of
	since    map[string]int // tick at which a member was, if that is later
	probedAt map[string]int // tick at which a probe has found that a member runs
}

func (h *lastHeard) begin(now int) {
	clear(h.since)
	clear(h.probedAt)
	h.all = now
}

// last returns the tick at which a member was last heard of.
func (h *lastHeard) last(id string) int { return max(h.since[id], h.all) }

// runs reports whether a probe has found that a member runs, since a tick.
func (h *lastHeard) runs(id string, since int) bool {
	at, runs := h.probedAt[id]
	return runs && at > since
}

// When more than half of a view are proven dead before it has a successor, no
// quorum is left, and there never will be one. Then all of the others together
// may make a last stand: the same protocol with ballots above all that a quorum
// can have used, in which all that are not proven dead decide. What it decides
// is a group of a new name, so that no view of the old one is contradicted, and
// whoever still follows the old one is told apart.
//
// That nobody still follows it is the one thing here that rests on time.
// The dead may have let in a newcomer, and nobody else knows. So we ask around
// and listen for a while; a newcomer whose ring is broken asks us as well. They
// may have gone on without us, too, if we were silent. But a view that leaves out
// a peer not proven dead lets nobody in for a while, the quarantine: so when we
// prove the death of most within that time from our last contact with them, nobody
// follows a view of theirs. Else, because we were stopped, or waited long for
// proofs, we call no last stand, and pause until somebody answers. (The quarantine
// ends early when those who were left out are proven dead: a peer that starts anew,
// having learned it, need not wait.)
//
//	our last contact       we are left out                 somebody may be let in
//	     |---- at least grace ----|------- quarantine ------------|
//	     |-------- maxProofAge, at most --------|  proof: they are dead
//
// What remains: newcomers whom the dead let in together with us within moments
// of their end, and who cannot reach us.
const (
	lastRound     = 1 << 32 // ballots of last stands are of this round or a later one
	listenTime    = 20      // ticks from the proof to the last stand
	maxProofDelay = 48      // ticks from a wanted change to the proof, at most
	maxProofAge   = 80      // ticks from our last contact with the others to the proof, at most
	quarantine    = 100     // ticks from a view without somebody who may live to the next newcomer
)

func (b Ballot) last() bool { return b.Round >= lastRound }

// refound returns the name of the group that begins with v after a last stand.
func refound(v View) string { return fmt.Sprintf("%s+%d", v.Group, v.Epoch) }

// descends reports whether group g came out of the group old by last stands.
func descends(g, old string) bool { return strings.HasPrefix(g, old+"+") }

// A quorumLoss knows whether so many members are dead that it takes a last stand, and whether this
// peer may call one.
type quorumLoss struct {
	*member
	wantedAt    int  // tick since which a change is wanted; -1: not wanted
	lostQuorum  int  // tick at which those not proven dead were too few for a quorum, or since then at which we woke; -1: not yet
	fewSince    int  // tick at which they were too few first
	unsureSince int  // tick since which the others may have gone on without us; -1: they have not
	cutOff      bool // when the quorum was lost they may have let newcomers in as well
}

// begin forgets all of the view before.
func (m *quorumLoss) begin() {
	m.wantedAt, m.lostQuorum, m.unsureSince, m.cutOff = -1, -1, -1, false
}

// watch notes since when a change is wanted.
func (m *quorumLoss) watch(wanted bool) {
	switch {
	case !wanted:
		m.wantedAt = -1
	case m.wantedAt < 0:
		m.wantedAt = m.now
	}
}

// countDead notes when so many of the view are proven dead that the others are no
// quorum.
func (m *quorumLoss) countDead() {
	all := m.view.Members()
	if 2*len(m.dead) < len(all) {
		return
	}
	living := ids{}
	for _, p := range all {
		living[p.ID] = !m.dead[p.ID]
	}
	if quorum(m.view, m.lost(living, living), living) {
		m.lostQuorum = -1 // it was not so while a proof was not in time
		return
	}
	if m.lostQuorum >= 0 {
		return
	}
	m.lostQuorum, m.fewSince = m.now, m.now
	m.cutOff = m.unsureSince >= 0 && m.now-m.unsureSince > maxProofAge || m.wantedAt >= 0 && m.now-m.wantedAt > maxProofDelay
}

// expire says that time has passed without ticks; see Agreement.Expire.
func (m *quorumLoss) expire(ticks int) {
	switch {
	case m.lostQuorum >= 0:
		m.lostQuorum = m.now // what was said meanwhile is still to be read
	case m.unsureSince < 0:
		m.unsureSince = m.now - ticks
	}
}

// confirmAlive records that the others have not gone on without us.
func (m *quorumLoss) confirmAlive() {
	if m.lostQuorum < 0 {
		m.unsureSince = -1
	}
}

// mayStand reports whether this peer may call the others to a last stand.
func (m *quorumLoss) mayStand() bool {
	return m.lostQuorum >= 0 && !m.pauses() && m.now-m.lostQuorum >= listenTime
}

// pauses reports whether this peer may not, and waits for word from others.
func (m *quorumLoss) pauses() bool { return m.lostQuorum >= 0 && (m.cutOff || m.late()) }

// Some members can only dial outwards (behind a NAT, say). Nobody is refused at the port of
// one that has died, so its death has no proof. Proof matters where exactly half of a view is
// to go on, and there a rule takes its place:
//
//   - A member that can be dialed gives up one that cannot, when no member of the view has
//     heard of it for silence ticks. From then on it does not count on it in this view.
//   - One that can only dial outwards decides for a half only if it has proof of the deaths of
//     all others, each in time: within maxProofAge ticks of a moment at which the dead one still
//     counted on the member that has the proof.
//
// So no two halves go on. Say d decides for one, and t for the other. If each had proof of the
// other's death, each would have decided before the other (see quorum). Else one, d, can be
// dialed and has given up t, which cannot. It did so at least silence ticks after it last counted
// on t, and lived then; so t's proof of d's death comes too late. That t has the vote of somebody
// who can be dialed does not help: that one may have died since. Time need only run at about the
// same rate for both.
//
// Whom a view leaves out without proof may live, as ever: newcomers wait for the quarantine,
// and last stands need proofs.
type outwards struct {
	only   func(Peer) bool // whether a peer can only dial outwards; nil: nobody is such
	gaveUp ids             // whom we have given up
	inTime ids             // of whose death we had proof in time
}

// silence is the ticks from the last message of a member that can only dial outwards until it may be given
// up. It is more than maxProofAge.
const silence = quarantine

const (
	// SilenceTime is silence as a time.
	SilenceTime = silence * TickTime
	// InTime is maxProofAge as a time: a proof of death is in time if the dead peer counted on this
	// one no longer ago than this.
	InTime = maxProofAge * TickTime
)

func (o *outwards) begin() { o.gaveUp, o.inTime = ids{}, ids{} }

// GiveUp records that no member has heard for silence ticks of one that can only dial
// outwards.
func (a *Agreement) GiveUp(id string) {
	if a.view.has(id) && id != a.self.ID {
		a.gaveUp[id] = true
	}
}

// MarkDeadInTime is MarkDead for a proof that has come soon after the dead peer counted on us.
func (a *Agreement) MarkDeadInTime(id string) {
	a.inTime[id] = true
	a.MarkDead(id)
}

// lost returns the members that need not be asked if those in have, exactly half of the view,
// are to go on, and one of those in by decides it.
func (m *member) lost(have, by ids) ids {
	if m.only == nil {
		return m.dead
	}
	lost, dialed := ids{}, false
	for _, p := range m.view.Members() {
		dialed = dialed || by[p.ID] && !m.only(p)
	}
	for _, p := range m.view.Members() {
		if m.dead[p.ID] && (dialed || m.inTime[p.ID]) || dialed && m.gaveUp[p.ID] && !have[p.ID] {
			lost[p.ID] = true
		}
	}
	return lost
}

// late reports whether this member can only dial outwards, and lacks a proof in time of one
// of the deaths that it knows of: the others may have gone on without it before they died.
func (m *member) late() bool {
	if m.only == nil || !m.only(m.self) {
		return false
	}
	for id := range m.dead {
		if !m.inTime[id] {
			return true
		}
	}
	return false
}

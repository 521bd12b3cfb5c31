package consensus

import (
	"fmt"
	"slices"
	"strings"
)

// Handling of silent and dead members: whom to probe, when to report that a view change is stalled,
// the last stand (a view decided without a quorum, after most members died), and the rule for
// members behind a NAT. Silence proves nothing: a peer is proven dead only when a probe by the
// caller finds that it no longer holds its port, or when its host or launcher reports its end.

// Suspects returns the peers whose proven death would unblock a view change. The caller probes them.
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
	if a.largeView() {
		return append(out, a.suspectsInLargeView()...)
	}
	if a.hasLateProof() { // this peer must wait for others to decide, who may have died after their vote
		return append(out, a.others(func(string) bool { return true })...)
	}
	return append(out, a.proposer.unanswered()...)
}

const (
	unheard    = 24 // ticks without a message after which a member is missing
	pauseAfter = 40 // from a wanted change until a pause is reported
	// deafAfter is the time from a wanted change after which only answers count as signs of life: members may hear each
	// other in a circle, and none be heard by those that it hears.
	deafAfter = 400
)

// suspectsInLargeView is Suspects for a large view, where not everybody probes everybody: the
// proposer and inner tree nodes probe members that do not answer, and the members that are next in
// line to propose probe the proposer, or those before them if there is none.
func (a *Agreement) suspectsInLargeView() (out []Peer) {
	if our := a.proposer.proposal; our != nil {
		if a.now-our.staged < answerTime {
			return nil
		}
		// A silent child comes first, because it hides its subtree.
		out = a.silent(our.told, a.proposer.answered)
		for _, p := range a.proposer.unanswered() {
			if _, isChild := our.told[p.ID]; !isChild {
				out = append(out, p)
			}
		}
		return out[:min(len(out), maxSuspects)]
	}
	all := a.view.Members()
	if e := a.fanout.forwarded; e != nil && len(e.wait) > 0 && a.now-e.began >= answerTime {
		return a.silent(e.told, func(id string) bool { return e.who[id] })
	}
	seat := a.view.seat(a.self.ID)
	watches := min(seat, a.proposer.placeInLine()) < a.deputies()
	if !watches || a.now-a.proposer.since < answerTime {
		return nil
	}
	if rank := a.vote.promised.Rank; a.vote.hasLiveProposer() && rank != seat {
		if a.heard.aliveSince(all[rank].ID, a.now-answerTime) {
			return nil
		}
		return []Peer{all[rank]}
	}
	for _, p := range all[:seat] {
		if len(out) < a.few && !a.dead[p.ID] && a.heard.last(p.ID) < a.proposer.since {
			out = append(out, p)
		}
	}
	return out
}

// IsDecisive reports whether a wrong proof of a further death could split the group, or lose its state.
func (a *Agreement) IsDecisive() bool {
	return 2*(len(a.dead)+1) >= a.view.size() || !a.proposer.hasState()
}

// Stalled returns the silent members that block the view change, and the ticks since any of them
// was last heard. It returns none while the change may still succeed without them.
func (a *Agreement) Stalled() (missing []Peer, ticks int) {
	wantedAt := a.loss.wantedAt
	if a.view.Epoch == 0 || a.excluded || wantedAt < 0 || a.now-wantedAt < pauseAfter*a.treeDepth() || a.largeView() && a.proposer.proposal == nil {
		return nil, 0
	}
	have := ids{a.self.ID: true}
	last := 0
	for _, p := range a.view.Members() {
		switch heard := a.heard.last(p.ID); {
		case p.ID == a.self.ID || a.dead[p.ID]:
		case a.now-wantedAt > deafAfter && !a.proposer.answered(p.ID) && !a.heard.aliveSince(p.ID, a.now-mostGrace):
			missing, last = append(missing, p), max(last, min(heard, wantedAt))
		case a.now-heard <= unheard || a.largeView() && a.proposer.answered(p.ID): // in a large view most answer through others
			have[p.ID] = true
		default:
			missing, last = append(missing, p), max(last, heard)
		}
	}
	hasQuorum := quorum(a.view, a.lost(have, have), have) && !a.proposer.awaitsState
	if len(missing) == 0 || hasQuorum || a.mayGiveUp(have) && a.now-wantedAt < pauseAfter*a.treeDepth()+silence {
		return nil, 0
	}
	return missing, a.now - last
}

// mayGiveUp reports whether the view has a member that can only dial outwards, and one of the members
// in have can be dialed, and so may yet give it up.
func (a *Agreement) mayGiveUp(have ids) bool {
	all := a.view.Members()
	return a.only != nil && slices.ContainsFunc(all, a.only) && slices.ContainsFunc(all, func(p Peer) bool { return have[p.ID] && !a.only(p) })
}

// lastHeard records when each member was last known to be alive.
type lastHeard struct {
	all      int            // tick of the last sign of life from all members at once
	since    map[string]int // tick of each member's last message
	probedAt map[string]int // tick at which a member last answered a probe
}

func (h *lastHeard) begin(now int) {
	clear(h.since)
	clear(h.probedAt)
	h.all = now
}

// last returns the tick at which a member was last heard of.
func (h *lastHeard) last(id string) int { return max(h.since[id], h.all) }

// aliveSince reports whether a member has answered a probe after the given tick.
func (h *lastHeard) aliveSince(id string, since int) bool {
	at, runs := h.probedAt[id]
	return runs && at > since
}

// The last stand. When more than half of a view are proven dead before it has a successor, no
// quorum can ever form. The survivors may then decide unanimously, by the same protocol, with
// ballots above any that a quorum can have used. The decided view starts a group with a new name,
// so it contradicts no view of the old group, and peers that still follow the old one are recognized.
//
// That no peer still follows the old group is the only assumption here that depends on timing.
// The dead may have admitted a newcomer that no survivor knows. So survivors ask their contacts and
// wait for listenTime; a newcomer whose ring is broken asks them as well. The dead may also have
// formed a view without us while we were silent. But a view that leaves out a peer not proven dead
// admits nobody for a while (the quarantine). So if we prove the deaths within that time of our last
// contact, no live peer follows a view of theirs. Otherwise (we were stopped, or the proofs took
// long) we start no last stand, and pause until a peer answers. The quarantine ends early when the
// left-out peers are proven dead, so one that restarts after its exclusion need not wait.
//
//	our last contact       we are left out                 somebody may be let in
//	     |---- at least grace ----|------- quarantine ------------|
//	     |-------- maxProofAge, at most --------|  proof: they are dead
//
// The remaining risk: newcomers that the dead admitted, in a view with us, moments before they
// died, and that cannot reach us.
const (
	lastRound     = 1 << 32 // ballots of last stands are of this round or a later one
	listenTime    = 20      // ticks from the proof to the last stand
	maxProofDelay = 48      // ticks from a wanted change to the proof, at most
	maxProofAge   = 80      // ticks from our last contact with the others to the proof, at most
	quarantine    = 100     // ticks without admissions after a view leaves out a peer that may be alive
)

func (b Ballot) last() bool { return b.Round >= lastRound }

// refound returns the name of the group that begins with v after a last stand.
func refound(v View) string { return fmt.Sprintf("%s+%d", v.Group, v.Epoch) }

// descends reports whether group g derives from group old by one or more last stands.
func descends(g, old string) bool { return strings.HasPrefix(g, old+"+") }

// A quorumLoss tracks whether so many members are dead that a last stand is needed, and whether
// this peer may start one.
type quorumLoss struct {
	*member
	wantedAt    int  // tick since which a change is wanted; -1: not wanted
	lostQuorum  int  // tick at which the quorum was lost, or of the last resume since; -1: not lost
	fewSince    int  // tick at which the quorum was first lost
	unsureSince int  // tick since which the others may have excluded us; -1: they have not
	cutOff      bool // the proofs came too late: the dead may also have admitted newcomers
}

// reset clears the state for a new view.
func (m *quorumLoss) reset() {
	m.wantedAt, m.lostQuorum, m.unsureSince, m.cutOff = -1, -1, -1, false
}

// watch records since when a view change has been wanted.
func (m *quorumLoss) watch(wanted bool) {
	switch {
	case !wanted:
		m.wantedAt = -1
	case m.wantedAt < 0:
		m.wantedAt = m.now
	}
}

// countDead updates lostQuorum and cutOff after a proof of death.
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
		m.lostQuorum = -1 // a proof in time may restore a quorum that a late proof did not give
		return
	}
	if m.lostQuorum >= 0 {
		return
	}
	m.lostQuorum, m.fewSince = m.now, m.now
	m.cutOff = m.unsureSince >= 0 && m.now-m.unsureSince > maxProofAge || m.wantedAt >= 0 && m.now-m.wantedAt > maxProofDelay
}

// expire accounts for missed ticks; see Agreement.Expire.
func (m *quorumLoss) expire(ticks int) {
	switch {
	case m.lostQuorum >= 0:
		m.lostQuorum = m.now // restart listenTime: queued messages are still unread
	case m.unsureSince < 0:
		m.unsureSince = m.now - ticks
	}
}

// confirmAlive records that the others have not excluded us.
func (m *quorumLoss) confirmAlive() {
	if m.lostQuorum < 0 {
		m.unsureSince = -1
	}
}

// mayStand reports whether this peer may start a last stand.
func (m *quorumLoss) mayStand() bool {
	return m.lostQuorum >= 0 && !m.pauses() && m.now-m.lostQuorum >= listenTime
}

// pauses reports whether the quorum is lost and this peer must wait instead of starting a last stand.
func (m *quorumLoss) pauses() bool {
	return m.lostQuorum >= 0 && (m.cutOff && len(m.stayed) < len(m.dead) || m.hasLateProof())
}

// outwards is the state for members that can only dial outwards (behind a NAT, say). They have no
// port that could refuse a probe, so their death cannot be proven. Proof matters when exactly half
// of a view is to continue, and there two rules replace it:
//
//   - A dialable member gives up an outwards-only one that no member of the view has heard for
//     silence ticks. From then on it does not count on that member in this view.
//   - An outwards-only member decides for a half only if it has proof that all others are dead,
//     each in time: within maxProofAge ticks of a moment at which the dead one still counted on it.
//
// So two halves never both continue. Say d decides for one and t for the other. If each had proof
// of the other's death, each would have decided before the other (see quorum). Otherwise one, d, is
// dialable and has given up t, which is not. d was still alive then, at least silence ticks after it
// last counted on t; so t's proof of d's death comes too late. The vote of a dialable member does
// not help t, since that member may have died since. The clocks of d and t need only run at about
// the same rate.
//
// A peer that a view leaves out without proof may still be alive, so the usual rules apply:
// newcomers wait for the quarantine, and last stands need proofs.
type outwards struct {
	only   func(Peer) bool // Config.Outwards; may be nil
	gaveUp ids             // members that we have given up
	inTime ids             // members proven dead in time
	stayed ids             // dead members that have known no later view; see MarkDeadInView
}

// silence is the number of ticks without a message after which an outwards-only member may be given
// up. It exceeds maxProofAge.
const silence = quarantine

const (
	// SilenceTime is silence as a time.
	SilenceTime = silence * TickTime
	// InTime is maxProofAge as a time: a proof of death is in time if the dead peer counted on this
	// one no longer ago than this.
	InTime = maxProofAge * TickTime
)

func (o *outwards) begin() { o.gaveUp, o.inTime, o.stayed = ids{}, ids{}, ids{} }

// GiveUp records that no member has heard an outwards-only member for silence ticks.
func (a *Agreement) GiveUp(id string) {
	if a.view.has(id) && id != a.self.ID {
		a.gaveUp[id] = true
	}
}

// MarkDeadInTime is MarkDead for a proof that came within InTime of the dead peer counting on us.
func (a *Agreement) MarkDeadInTime(id string) {
	a.inTime[id] = true
	a.MarkDead(id)
}

// MarkDeadInView handles the report of a host that these members have ended there, and have known no view
// after the one with this number. Proofs must come in time only because the dead may have gone on without
// this peer; so for that view the report is as good as a proof in time, however late it is. The host writes
// each view to its disk well within the quarantine, before any newcomer could follow one that it has missed.
// A report is unsound if that disk was reset to an older state, or if the launcher was stopped while its
// workers went on.
func (a *Agreement) MarkDeadInView(epoch uint64, dead []string) {
	for _, id := range dead {
		if epoch == a.view.Epoch && a.view.has(id) && id != a.self.ID {
			a.stayed[id] = true
			a.MarkDeadInTime(id)
		}
	}
}

// MarkReportedDead handles a launcher's proof that these peers have died. Unlike a probe, a launcher may reach across
// a partition, behind which the dead have admitted newcomers. So the proof is ignored until it is too late to start a
// last stand, and the launcher must repeat it.
func (a *Agreement) MarkReportedDead(dead []string) {
	if a.loss.wantedAt < 0 || a.now-a.loss.wantedAt <= maxProofDelay {
		return
	}
	for _, id := range dead {
		if !a.dead[id] {
			a.MarkDead(id)
		}
	}
}

// lost returns the members whose votes are not needed when the members in have, exactly half of
// the view, are to continue and one of the members in by decides.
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

// hasLateProof reports whether this member is outwards-only and a death that it knows of was not
// proven in time: the others may have excluded it before they died.
func (m *member) hasLateProof() bool {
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

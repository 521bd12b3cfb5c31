package rendezvous

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ranks"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// A machine is one launcher's state in the protocol. Each launcher keeps sending a report to the leader of its view, who
// answers with an order. Both describe a state and not a change, so they may be lost, repeated or late.
//
//	idle ── order with a new round ──▶ running ── new view, silence, or order to stop ──▶ stopping
//	 ▲                                    │                                                  │
//	 └────────────────────────────────────┴────────────── the ranks have exited ─────────────┘
//
// A round has all launchers of one view, and begins only when each has reported in that view that it is idle. A launcher
// that was left out may still have ranks, but these can complete no collective without the ranks of the others.
type machine struct {
	Rules
	self      string
	workers   int
	newMaster func() Master // chooses the ports for a round that this launcher leads

	view    uint64
	members []string             // of that view; the first is the leader
	heardAt map[string]time.Time // of the members from which this launcher expects messages

	round        Round    // the last one that this launcher knows
	roundView    uint64   // the view in which it began
	roundMembers []string // of that view
	isRunning    bool     // this host has ranks
	stopCause    string   // why the round is over; "" while it is not
	isRegrouping bool     // it is over only because the view has changed
	result       Result
	idleSince    time.Time

	// Only the leader uses these.
	reports    map[string]report // the last of each member in this view
	seats      map[string]ranks.Seat
	lastCallAt time.Time // when the last call began; zero outside of one

	verdict *Result // how the whole run has ended; nil while it goes on
}

// A report is the state of one launcher.
type report struct {
	From      string
	View      uint64
	Workers   int
	Round     Round
	IsRunning bool
	StopCause string
	Result    Result
}

// An order is the leader's answer to a report. The zero order means nothing.
type order struct {
	View      uint64
	Round     Round // zero if none has begun in this view
	StopCause string
	Verdict   *Result
}

func (m *machine) isLeader() bool { return len(m.members) > 0 && m.members[0] == m.self }

// setView takes the next view, which ends the round.
func (m *machine) setView(view uint64, members []string, now time.Time) {
	if m.verdict != nil {
		return
	}

	if m.stopCause == "" {
		m.isRegrouping = true
		m.stop(describeChange(m.members, members))
	}
	m.view = view
	m.members = members
	m.reports = map[string]report{}

	m.heardAt = map[string]time.Time{}
	for i, id := range members {
		if id != m.self && (i == 0 || m.isLeader()) {
			m.heardAt[id] = now
		}
	}
}

// stop ends the round. The first cause is kept.
func (m *machine) stop(cause string) { m.stopCause = cmp.Or(m.stopCause, cause) }

// ranksEnded records that the last rank of this host has exited.
func (m *machine) ranksEnded(result Result, now time.Time) {
	m.isRunning = false
	m.result = result
	m.idleSince = now
	if result.Outcome != Finished {
		m.stop(fmt.Sprintf("host %s reports: %s", runs.ShortName(m.self), result.Cause))
	}
}

func (m *machine) report() report {
	return report{
		From: m.self, View: m.view, Workers: m.workers,
		Round: m.round, IsRunning: m.isRunning, StopCause: m.stopCause, Result: m.result,
	}
}

// answer handles the report of another launcher.
func (m *machine) answer(r report, now time.Time) order {
	_, isMember := m.heardAt[r.From]
	switch {
	case !isMember:
		return order{}
	case m.verdict != nil:
		return order{Verdict: m.verdict}
	case !m.isLeader() || r.View != m.view || r.Workers < 1 || r.Workers > hosts.MaxWorkers:
		return order{}
	}

	m.heardAt[r.From] = now
	m.reports[r.From] = r
	if m.roundView != m.view {
		return order{View: m.view}
	}

	if r.Round.Number == m.round.Number {
		m.stop(r.StopCause)
	}
	round := m.round
	round.Seat = m.seats[r.From]
	return order{View: m.view, Round: round, StopCause: m.stopCause}
}

// obey handles the leader's answer.
func (m *machine) obey(o order, now time.Time) {
	m.verdict = cmp.Or(m.verdict, o.Verdict)
	if m.verdict != nil || o.View != m.view || m.isLeader() {
		return
	}

	m.heardAt[m.members[0]] = now
	if o.Round.Number > m.round.Number && !m.isRunning {
		m.begin(o.Round)
		m.isRunning = o.StopCause == ""
	}
	if o.Round.Number == m.round.Number {
		m.stop(o.StopCause)
	}
}

func (m *machine) begin(round Round) {
	m.round = round
	m.roundView = m.view
	m.roundMembers = m.members
	m.isRunning = true
	m.stopCause = ""
	m.isRegrouping = false
	m.result = Result{}
	m.lastCallAt = time.Time{}
}

// tick makes the decisions that are due. It returns the silent members, without whom the caller must ask for a new view,
// and an error if this launcher gives up.
func (m *machine) tick(now time.Time) (silent []string, err error) {
	for _, id := range m.members {
		if at, isExpected := m.heardAt[id]; isExpected && now.Sub(at) > m.Silence {
			silent = append(silent, id)
		}
	}

	switch {
	case m.verdict != nil:
		return nil, nil
	case len(silent) > 0:
		m.stop(fmt.Sprintf("no message from %s for %v", nameHosts(silent), m.Silence))
	case m.isLeader():
		m.lead(now)
	}

	// A host that has finished waits for as long as the ranks of others run.
	if m.isRunning || m.stopCause == "" || m.verdict != nil {
		m.idleSince = now
		return silent, nil
	}
	return silent, m.checkPatience(silent, now.Sub(m.idleSince))
}

// checkPatience returns an error if this launcher should wait no longer for the next round.
func (m *machine) checkPatience(silent []string, waited time.Duration) error {
	hasFailed := m.result.Outcome == Failed && !m.isRegrouping
	switch {
	case len(silent) > 0 && hasFailed && m.round.Restarts >= m.MostRestarts:
		return m.NoRestart("no message from " + nameHosts(silent))
	case waited <= m.JoinTimeout:
		return nil
	case len(silent) > 0:
		return fmt.Errorf("no message from %s, and no majority of the run's %d hosts has answered within %v (join_timeout of -rdzv-conf). "+
			"The others may have continued without this host; if not, start the command again on all hosts", nameHosts(silent), len(m.members), m.JoinTimeout)
	case len(m.members) < m.Least:
		return m.TooFew(len(m.members))
	case waited > m.JoinTimeout+m.LastCall+m.Silence:
		return fmt.Errorf("%s were not all ready within %v (join_timeout of -rdzv-conf): can they reach each other, and have their ranks exited?",
			nameHosts(m.members), m.JoinTimeout)
	}
	return nil
}

// lead ends the run or begins a round, once all launchers are idle.
func (m *machine) lead(now time.Time) {
	m.reports[m.self] = m.report()
	last, areIdle := m.lastRound()
	if !areIdle {
		return
	}

	if m.verdict = m.judge(last); m.verdict != nil {
		return
	}
	next := Round{Number: last.Number + 1, Restarts: last.Restarts}
	if cause := m.failure(last); cause != "" {
		next.Restarts++
		if next.Restarts > m.MostRestarts {
			m.verdict = &Result{Failed, m.NoRestart(cause).Error()}
			return
		}
	}

	if len(m.members) < m.Least {
		m.lastCallAt = time.Time{}
		return
	}
	m.lastCallAt = cmp.Or(m.lastCallAt, now)
	if len(m.members) < m.Most && now.Sub(m.lastCallAt) < m.LastCall {
		return
	}

	m.assignSeats()
	next.Seat = m.seats[m.self]
	next.Master = m.newMaster()
	m.begin(next)
}

// lastRound returns the newest round that any member knows, if none has ranks or may yet start them.
func (m *machine) lastRound() (last Round, areIdle bool) {
	for _, id := range m.members {
		r, hasReported := m.reports[id]
		mayStart := m.roundView == m.view && r.Round.Number < m.round.Number
		if !hasReported || r.IsRunning || mayStart {
			return Round{}, false
		}
		if r.Round.Number > last.Number {
			last = r.Round
		}
	}
	return last, true
}

// judge returns the verdict if the last round has ended the run, and otherwise nil.
func (m *machine) judge(last Round) *Result {
	finished := 0
	for _, id := range m.members {
		switch r := m.reports[id]; {
		case r.Result.Outcome == Aborted:
			return &r.Result
		case r.Result.Outcome == Finished && r.Round.Number == last.Number:
			finished++
		}
	}

	if finished > 0 && finished == last.Seat.Nodes {
		return &Result{Outcome: Finished}
	}
	return nil
}

// failure returns why the last round has failed, or "" if it has only made way for further hosts. The leader's own
// record decides, since the ranks of another host may notice the end of a round before their launcher does.
func (m *machine) failure(last Round) string {
	switch {
	case last.Number == 0:
		return ""
	case last.Number != m.round.Number:
		return "the host of rank 0 was lost"
	case len(without(m.roundMembers, m.members)) > 0:
		return describeChange(m.roundMembers, m.members)
	case m.isRegrouping:
		return ""
	}
	return m.stopCause
}

// assignSeats gives out the ranks in the order of the view.
func (m *machine) assignSeats() {
	seat := ranks.Seat{Nodes: len(m.members)}
	for _, id := range m.members {
		seat.Size += m.reports[id].Workers
	}

	m.seats = map[string]ranks.Seat{}
	for _, id := range m.members {
		m.seats[id] = seat
		seat.Node++
		seat.First += m.reports[id].Workers
	}
}

// NoRestart returns the error of a run that has failed once more than it may restart.
func (r Rules) NoRestart(cause string) error {
	return fmt.Errorf("the run ends unfinished, because -max-restarts %d allows no further restart: %s", r.MostRestarts, cause)
}

// TooFew returns the error of a run that has waited in vain for more hosts.
func (r Rules) TooFew(present int) error {
	return fmt.Errorf("the run has only %s after %v (join_timeout of -rdzv-conf), but -nnodes %d:%d needs %[3]d",
		console.Count(present, "host"), r.JoinTimeout, r.Least, r.Most)
}

func describeChange(before, after []string) string {
	if lost := without(before, after); len(lost) > 0 {
		return nameHosts(lost) + console.Either(len(lost), " was lost", " were lost")
	}
	if arrived := without(after, before); len(arrived) > 0 {
		return nameHosts(arrived) + console.Either(len(arrived), " has arrived", " have arrived")
	}
	return "the launchers have lost contact for a while"
}

func without(all, some []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(id string) bool { return slices.Contains(some, id) })
}

// nameHosts names the hosts of some launchers.
func nameHosts(ids []string) string {
	var names []string
	for _, id := range ids {
		names = append(names, runs.ShortName(id))
	}
	return console.Either(len(ids), "host ", "hosts ") + console.Few(names)
}

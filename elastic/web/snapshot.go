package web

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// A snapshot is the state of the run as the page draws it. The watcher builds one after each poll from the
// peers' latest answers and the merged eventLog, and the Server sends it as JSON.
type snapshot struct {
	Time     int64         `json:"time"` // milliseconds since 1970
	Epoch    uint64        `json:"epoch"`
	Answer   int           `json:"answer"`   // how many peers answer
	Ended    bool          `json:"ended"`    // no peer answers any more, or all have ended
	Why      string        `json:"why"`      // the error, if no peer has ever answered
	Nodes    []node        `json:"nodes"`    // in ring order; departed peers keep their place
	Blocking []string      `json:"blocking"` // the peers for which all others wait
	Events   []event.Note  `json:"events,omitempty"`
	Points   []event.Point `json:"points,omitempty"`
}

// A node is a peer in a snapshot.
type node struct {
	ID     string          `json:"id"`
	Addr   string          `json:"addr,omitempty"`
	State  string          `json:"state"`
	Rank   int             `json:"rank"` // -1: not in the view
	Why    string          `json:"why,omitempty"`
	Share  string          `json:"share,omitempty"` // percent of a step's samples
	Status json.RawMessage `json:"status,omitempty"`
}

// States of a node.
const (
	stateLive   = "live"
	stateNew    = "new"    // in the view, but no answer is due yet
	stateSilent = "silent" // in the view, and does not answer
	stateLost   = "lost"   // no longer in the view
	stateLeft   = "left"   // no longer in the view, after announcing it
	stateEnded  = "ended"  // the run has ended for it
)

// buildSnapshot returns a snapshot without events and points. The caller holds w.mu.
func (w *watcher) buildSnapshot(now time.Time) *snapshot {
	s := &snapshot{Time: now.UnixMilli(), Epoch: w.view.Epoch, Nodes: []node{}, Blocking: []string{}}
	ended, fresh := 0, 0
	for rank, m := range w.view.Peers {
		n := w.node(m, now)
		n.Rank = rank
		switch n.State {
		case stateLive:
			s.Answer++
		case stateEnded:
			ended++
		case stateNew:
			fresh++
		}
		s.Nodes = append(s.Nodes, n)
	}
	s.Ended = len(s.Nodes) > 0 && s.Answer+fresh == 0
	if len(s.Nodes) == 0 {
		s.Why = w.reason()
	}
	listens := func(n node) bool { return n.Why != errGone.Error() }
	if s.Ended && (ended > 0 || !slices.ContainsFunc(s.Nodes, listens)) { // the rest exited without a report
		for i := range s.Nodes {
			s.Nodes[i].State, s.Nodes[i].Why = stateEnded, ""
		}
	}
	w.setShares(s.Nodes)
	s.Blocking = append(s.Blocking, w.blocking(s.Nodes)...)
	s.Nodes = w.log.withGone(s.Nodes, now.Add(-goneFor).UnixMilli())
	if now.Sub(w.viewSince) < goneFor && !w.log.hasView(w.view.Epoch) {
		s.Nodes = withMissing(s.Nodes, w.before)
	}
	return s
}

// setShares sets each node's share of a step, all from the most advanced peer's status, so they add up.
func (w *watcher) setShares(nodes []node) {
	var newest status
	var ids []string
	for _, n := range nodes {
		if n.Status == nil {
			continue
		}
		ids = append(ids, n.ID)
		st := w.peers[n.Addr].last.status
		if len(st.Shares) > 0 && cmp.Or(cmp.Compare(st.Epoch, newest.Epoch), cmp.Compare(st.Steps, newest.Steps)) >= 0 {
			newest = st
		}
	}
	shares := event.Percent(newest.Shares, ids)
	for i, n := range nodes {
		nodes[i].Share = shares[n.ID]
	}
}

// withMissing adds, as silent, the peers of the previous view that are not in nodes. It bridges the time
// in which a status already has the new view, but the event that explains the change has not arrived.
func withMissing(nodes []node, before []peer) []node {
	for i, m := range before {
		if !slices.ContainsFunc(nodes, func(n node) bool { return n.ID == m.ID }) {
			nodes = slices.Insert(nodes, min(i, len(nodes)), node{ID: m.ID, Addr: m.Addr, State: stateSilent, Rank: -1, Why: errGone.Error()})
		}
	}
	return nodes
}

// node returns the state of a peer of the view.
func (w *watcher) node(m peer, now time.Time) node {
	n := node{ID: m.ID, Addr: m.Addr, State: stateLive}
	p := w.peers[m.Addr]
	lostAfter := stretch(lostAfter, len(w.view.Peers))
	switch {
	case p == nil, p.ok.IsZero() && p.why == nil && now.Sub(p.since) < lostAfter:
		n.State = stateNew
		return n
	case !p.ok.IsZero() && p.last.status.ID == m.ID:
		n.Status = p.last.Raw
	}
	late := now.Sub(p.ok) > lostAfter
	switch {
	case n.Status != nil && p.last.Ended && p.why != nil:
		n.State = stateEnded
	case p.why != nil && (late || !errors.Is(p.why, errSilent)):
		n.State, n.Why = stateSilent, p.why.Error()
	case n.Status == nil && !p.ok.IsZero():
		n.State, n.Why = stateSilent, fmt.Sprintf("%s has taken its address", p.last.status.ID)
	case late:
		n.State, n.Why = stateSilent, errSilent.Error()
	case p.last.Ended:
		n.State = stateEnded
	}
	return n
}

// reason returns the error of some peer that does not answer.
func (w *watcher) reason() string {
	for addr, p := range w.peers {
		if p.why != nil {
			return fmt.Sprintf("%s: %s", addr, p.why)
		}
	}
	return ""
}

// blocking returns the peers for which the group waits.
func (w *watcher) blocking(nodes []node) []string {
	if slices.ContainsFunc(nodes, func(n node) bool { return n.State == stateEnded || n.State == stateNew }) {
		return nil
	}
	return event.Blocking(nodes, func(n node) (string, string, float64) {
		if n.State != stateLive {
			return n.ID, "", 0
		}
		st := w.peers[n.Addr].last.status
		return n.ID, st.Phase, st.InPhase
	})
}

// An eventLog merges the events of all peers, without duplicates.
type eventLog struct {
	events []event.Note
	known  map[string]bool
	number uint64
}

// add adds an event from a peer whose clock is ahead of ours by ahead milliseconds.
func (l *eventLog) add(e event.Note, peer string, ahead int64) {
	key := fmt.Sprint(e.Kind, e.Epoch, e.Step, e.Peers)
	switch e.Kind {
	case "checkpoint", "restored", "drained":
		key += peer
	case "view":
		if len(e.Was) == 0 && e.Epoch > 1 {
			return // a new peer does not know the previous view; the others report the change
		}
	}
	if l.known[key] {
		return
	}
	if l.known == nil || len(l.known) > 8*maxEvents {
		l.known = map[string]bool{}
	}
	l.known[key] = true
	l.number++
	e.Number, e.Peer, e.Time = l.number, peer, e.Time-ahead
	l.events = append(l.events, e)
	l.events = l.events[max(0, len(l.events)-maxEvents):]
}

// hasView reports whether the log has the event of view epoch.
func (l *eventLog) hasView(epoch uint64) bool {
	return slices.ContainsFunc(l.events, func(e event.Note) bool { return e.Kind == "view" && e.Epoch == epoch })
}

// after returns the events with a sequence number above number, sorted by time.
func (l *eventLog) after(number uint64) []event.Note {
	i := slices.IndexFunc(l.events, func(e event.Note) bool { return e.Number > number })
	if i < 0 {
		return nil
	}
	out := slices.Clone(l.events[i:])
	slices.SortStableFunc(out, func(a, b event.Note) int { return cmp.Compare(a.Time, b.Time) })
	return out
}

// withGone inserts the peers that departed after since, each at its place in its last view.
func (l *eventLog) withGone(nodes []node, since int64) []node {
	for _, e := range slices.Backward(l.events) { // newest first, so that a peer's predecessor is already in nodes
		if e.Kind != "view" || e.Time < since {
			continue
		}
		for i, id := range e.Was {
			state := stateLost
			if slices.Contains(e.Left, id) {
				state = stateLeft
			} else if !slices.Contains(e.Lost, id) {
				continue
			}
			if slices.ContainsFunc(nodes, func(n node) bool { return n.ID == id }) {
				continue
			}
			at := slices.IndexFunc(nodes, func(n node) bool { return i > 0 && n.ID == e.Was[i-1] }) + 1
			nodes = slices.Insert(nodes, at, node{ID: id, State: state, Rank: -1})
		}
	}
	return nodes
}

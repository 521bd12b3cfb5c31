package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/rtc"
	"github.com/ringrun/ringrun/ring/tcp"
	"go.uber.org/zap"
)

// This file records the route of each link of the transport "auto" (links.go), and improves it. Between two
// peers behind NATs a link is at first relayed by a third peer. While the ring is in use, improve tries WebRTC
// for such links; if that works, it asks for a new view, whose ring takes the direct route. Routes also
// explain themselves, for ringrun status and for error messages.

// The routes that a link can take, the best first.
const (
	bySHM    = "shm"    // both ends share memory
	byTCP    = "tcp"    // one end dials the other
	byRTC    = "rtc"    // WebRTC, where neither end can dial the other
	byMember = "member" // TCP, relayed by a peer that both ends reach
)

const noDialing = "neither end can dial the other by TCP; "

// A Route describes which route one link of this peer takes, and why.
type Route struct {
	Peer string `json:"peer"`
	From bool   `json:"from,omitempty"` // the link leads from Peer to this peer
	By   string `json:"by"`             // shm, tcp, rtc or member
	Via  string `json:"via,omitempty"`  // the peer that relays it, if this end knows
	Why  string `json:"why"`
}

// improve tries WebRTC for the relayed links of a view, until ctx ends or one works. Then it calls renew, and
// the ring of the next view takes the better route. A relayed link is slow and loads the relay; it is there
// so that training can begin at once.
func (t *linkRouter) improve(ctx context.Context, epoch uint64, renew func()) {
	var answering sync.WaitGroup
	defer answering.Wait()
	for _, peer := range t.routeHistory.relayed(true) {
		answering.Go(func() { t.trial(ctx, peer, epoch, t.rtc.Accept) })
	}
	for pause := firstRetry; ctx.Err() == nil; pause *= 2 {
		if t.tryAll(ctx, epoch) {
			renew()
			return
		}
		t.warnOnce()
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// routeOf describes a link that this peer has dialed or accepted. tried is the outcome of WebRTC between its ends.
func routeOf(l ring.Link, e ring.Edge, dialed bool, tried linkAttempt) Route {
	to := Route{Peer: e.Peer, From: !dialed, By: bySHM, Why: "on one host"}
	if l, ok := l.(interface{ Path() string }); ok {
		to.By, to.Why = byRTC, noDialing+l.Path()
	}
	overTCP, ok := l.(interface{ Path() tcp.Path })
	if !ok {
		return to
	}
	switch p := overTCP.Path(); {
	case p.Back && dialed:
		to.By, to.Why = byTCP, "opened from there: that end cannot be dialed"
	case p.Back:
		to.By, to.Why = byTCP, "opened from here, as this end cannot be dialed: "+p.Addr
	case p.Detour && dialed && p.Via == "":
		to.By, to.Why = byTCP, "at the port of its gossip: no other is open"
	case p.Detour:
		to.By, to.Via, to.Why = byMember, p.Via, noDialing+"WebRTC "+tried.String()
	case dialed:
		to.By, to.Why = byTCP, "dialed at "+p.Addr
	default:
		to.By, to.Why = byTCP, "dialed from "+p.Addr
	}
	return to
}

// A linkAttempt is the outcome of trying WebRTC with a peer.
type linkAttempt struct {
	works  bool
	err    error     // why it does not; nil: it was not tried, or works
	losses int       // how often it had worked, and then no link opened
	next   time.Time // earliest time of the next attempt
	told   bool      // the user was warned that it does not work
}

func (a linkAttempt) String() string {
	switch {
	case a.works:
		return "works, and is next"
	case a.err != nil:
		return fmt.Sprintf("does not get through either: %v", a.err)
	}
	return "is being tried"
}

// A routeHistory records the route of each link of this peer, and the outcomes of WebRTC attempts.
type routeHistory struct {
	mu     sync.Mutex        // guards the fields below
	routes map[linkKey]Route // of the newest links
	far    time.Duration     // the longest round trip of any link
	tried  map[string]linkAttempt
}

type linkKey struct {
	peer string
	from bool
}

// keep forgets all peers but these.
func (w *routeHistory) keep(peers map[string]meta) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.far = 0
	maps.DeleteFunc(w.routes, func(k linkKey, _ Route) bool { _, ok := peers[k.peer]; return !ok })
	maps.DeleteFunc(w.tried, func(id string, _ linkAttempt) bool { _, ok := peers[id]; return !ok })
}

// note records the route of a link that has opened.
func (w *routeHistory) note(e ring.Edge, dialed bool, l ring.Link) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.routes == nil {
		w.routes = map[linkKey]Route{}
	}
	w.routes[linkKey{e.Peer, !dialed}] = routeOf(l, e, dialed, w.tried[e.Peer])
	if d, ok := l.(ring.Distant); ok {
		w.far = max(w.far, d.RTT())
	}
}

// find returns the route of the links to a peer, or from it.
func (w *routeHistory) find(peer string, from bool) (Route, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r, ok := w.routes[linkKey{peer, from}]
	return r, ok
}

// relayed returns the peers whose links are relayed: with from those that this end accepted, else those that
// it dialed.
func (w *routeHistory) relayed(from bool) (peers []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range w.routes {
		if r.By == byMember && r.From == from {
			peers = append(peers, r.Peer)
		}
	}
	return peers
}

// warnOnce reports whether to tell the user that WebRTC does not work with a peer.
func (w *routeHistory) warnOnce(peer string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	a, tried := w.tried[peer]
	if !tried || a.works || a.told {
		return false
	}
	a.told = true
	w.tried[peer] = a
	return true
}

// longestRTT returns the round-trip time to the farthest neighbour.
func (w *routeHistory) longestRTT() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.far
}

func (w *routeHistory) anyRelayed() bool { return len(w.relayed(true))+len(w.relayed(false)) > 0 }

// outcome records the result of trying WebRTC with a peer.
func (w *routeHistory) outcome(peer string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tried == nil {
		w.tried = map[string]linkAttempt{}
	}
	a := w.tried[peer]
	a.works, a.err = err == nil, err
	w.tried[peer] = a
	for k, r := range w.routes {
		if r.Peer == peer && r.By == byMember {
			r.Why = noDialing + "WebRTC " + a.String()
			w.routes[k] = r
		}
	}
}

// lost records that WebRTC with a peer no longer works. It is tried again after a pause that doubles, so that
// rings do not open in vain every few seconds.
func (w *routeHistory) lost(peer string, err error) {
	w.outcome(peer, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	a := w.tried[peer]
	a.next = time.Now().Add(firstRetry << min(a.losses, 6))
	a.losses++
	w.tried[peer] = a
}

// attempt returns the outcome of WebRTC with a peer so far.
func (w *routeHistory) attempt(peer string) linkAttempt {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.tried[peer]
}

func (w *routeHistory) works(peer string) bool { return w.attempt(peer).works }

const (
	trialLane = 1<<16 - 1 // the lane (link number) of trials; no ring has so many lanes
	trialTime = 10 * time.Second
	// openTime is the timeout for a WebRTC link that has worked before. Then Dial falls back to TCP.
	openTime   = 4 * time.Second
	firstRetry = time.Minute // doubles
)

var errNoAnswer = fmt.Errorf("no packet has arrived within %v", trialTime)

// A routeSearch runs improve while a ring is open. One goroutine uses it.
type routeSearch struct {
	running sync.WaitGroup
	cancel  context.CancelFunc // nil: it does not run
	views   int                // views that may have better routes than the one before
}

func (s *routeSearch) begin(look func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	s.running.Go(func() { look(ctx) })
}

func (s *routeSearch) end() {
	if s.cancel != nil {
		s.cancel()
		s.cancel = nil
	}
	s.running.Wait()
}

// countView counts a new view if it has the same peers as the previous one and some are behind NATs: such a view
// is usually the result of improve.
func (s *routeSearch) countView(was, is map[string]meta) {
	hidden := false
	for id, m := range is {
		if _, ok := was[id]; !ok {
			return
		}
		hidden = hidden || m.outwards
	}
	if hidden && len(was) == len(is) {
		s.views++
	}
}

// warnOnce warns, once for each peer, that its links are relayed.
func (t *linkRouter) warnOnce() {
	for _, peer := range t.routeHistory.relayed(false) {
		if r, _ := t.routeHistory.find(peer, false); t.routeHistory.warnOnce(peer) {
			t.logger.Warn("links: " + relayWarning(t.self, r))
		}
	}
}

// tryAll tries WebRTC with all peers to which this one has relayed links, and reports whether any works.
func (t *linkRouter) tryAll(ctx context.Context, epoch uint64) bool {
	var trials sync.WaitGroup
	peers := t.routeHistory.relayed(false)
	for _, peer := range peers {
		if a := t.routeHistory.attempt(peer); a.works || time.Now().Before(a.next) {
			continue
		}
		trials.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, trialTime)
			defer cancel()
			t.trial(ctx, peer, epoch, t.rtc.Dial)
		})
	}
	trials.Wait()
	return slices.ContainsFunc(peers, t.routeHistory.works)
}

// trial opens a link only to see whether it can be opened.
func (t *linkRouter) trial(ctx context.Context, peer string, epoch uint64, open func(context.Context, ring.Edge) (ring.Link, error)) {
	l, err := open(ctx, ring.Edge{Self: t.self, Peer: peer, Epoch: epoch, Lane: trialLane})
	if err != nil && ctx.Err() != nil && !errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		return // the trial was cancelled, which says nothing about the route
	}
	switch {
	case err == nil:
		l.Close()
	case errors.Is(err, context.DeadlineExceeded):
		err = errNoAnswer
	}
	t.logger.Debug("WebRTC tried", zap.String("peer", peer), zap.Error(err))
	t.routeHistory.outcome(peer, err)
}

// explained adds a remedy to the error of a link that has not opened in time.
func (t *linkRouter) explained(e ring.Edge, dialed bool, err error) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err // the ring was cancelled, or the error explains itself
	}
	from, _ := t.book.find(e.Self)
	to, _ := t.book.find(e.Peer)
	if !dialed {
		from, to = to, from
	}
	return fmt.Errorf("%w. %s", err, remedyFor(from, to))
}

const openPort = "open a port at one of them, and forward it (RINGRUN_BIND, RINGRUN_ADVERTISE)"

// remedyFor returns advice for a link between two peers that does not open.
func remedyFor(from, to meta) string {
	at := strings.Join(to.TCP, " or ")
	switch {
	case from.outwards && to.outwards:
		return fmt.Sprintf("Nobody can dial %s or %s, and no other peer carries what is between them: %s, or name a TURN server (-turn)", from.id, to.id, openPort)
	case to.outwards:
		return fmt.Sprintf("Nobody can dial %s, and it does not get through to %s: let TCP to %s pass", to.id, from.id, strings.Join(from.TCP, " or "))
	}
	return fmt.Sprintf("%s does not get through to %s: let TCP to %s pass", from.id, to.id, at)
}

// relayWarning returns the warning that a link is relayed, with a remedy.
func relayWarning(self string, r Route) string {
	return fmt.Sprintf("what is between %s and %s goes through %s, which is slower: nobody can dial either of the two, and %s. To make it faster %s, or name a TURN server (-turn)",
		self, r.Peer, cmp.Or(r.Via, "another peer"), strings.TrimPrefix(r.Why, noDialing), openPort)
}

// ParseServers parses the lists of STUN servers (host:port,…) and TURN servers (user:password@host:port,…).
func ParseServers(stun, turn string) (all []rtc.Server, err error) {
	for _, kind := range []struct {
		list string
		read func(string) (rtc.Server, error)
	}{{stun, rtc.STUN}, {turn, rtc.TURN}} {
		for _, part := range input.List(kind.list) {
			if part == "" {
				continue // an empty list
			}
			s, err := kind.read(part)
			if err != nil {
				return nil, err
			}
			all = append(all, s)
		}
	}
	return all, nil
}

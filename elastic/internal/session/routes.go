package session

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/rtc"
	"github.com/ringrun/ringrun/ring/slow"
	"github.com/ringrun/ringrun/ring/tcp"
	"go.uber.org/zap"
)

// The ways that a link can take, the best first.
const (
	bySHM    = "shm"    // both ends share memory
	byTCP    = "tcp"    // one end dials the other
	byRTC    = "rtc"    // WebRTC, where neither gets in to the other
	byMember = "member" // TCP through a peer that both reach
)

// A Route is the way that one link of this peer takes, and why.
type Route struct {
	Peer string `json:"peer"`
	From bool   `json:"from,omitempty"` // it leads from there to here
	By   string `json:"by"`             // shm, tcp, rtc or member
	Via  string `json:"via,omitempty"`  // the member that carries it, if this end knows
	Why  string `json:"why"`
}

func (r Route) String() string {
	by := r.By
	if r.By == byMember {
		by = strings.TrimSpace("through a member " + r.Via)
	}
	return fmt.Sprintf("%s (%s)", by, r.Why)
}

// A report is what a link says about itself.
type report struct {
	shm bool
	tcp *tcp.Path
	rtc string // between which addresses
}

func reportOf(l ring.Link) (r report) {
	switch l := l.(type) {
	case interface{ Path() tcp.Path }:
		p := l.Path()
		r.tcp = &p
	case interface{ Path() string }:
		r.rtc = l.Path()
	default:
		r.shm = true
	}
	return r
}

// route says what a report means for the end that has dialed the link, or accepted it.
// tried is what has come of WebRTC between the two.
func (r report) route(e ring.Edge, dialed bool, tried linkAttempt) Route {
	to := Route{Peer: e.Peer, From: !dialed}
	switch p := r.tcp; {
	case r.shm:
		to.By, to.Why = bySHM, "on one host"
	case p == nil:
		to.By, to.Why = byRTC, "neither end gets in to the other by TCP; "+r.rtc
	case p.Back && dialed:
		to.By, to.Why = byTCP, "opened from there, where nobody gets in"
	case p.Back:
		to.By, to.Why = byTCP, "opened from here, where nobody gets in: "+p.Addr
	case p.Detour && dialed && p.Via == "":
		to.By, to.Why = byTCP, "at the port of its gossip: no other is open"
	case p.Detour:
		to.By, to.Via, to.Why = byMember, p.Via, "neither end gets in to the other; WebRTC "+tried.String()
	case dialed:
		to.By, to.Why = byTCP, "dialed at "+p.Addr
	default:
		to.By, to.Why = byTCP, "dialed from "+p.Addr
	}
	return to
}

// A linkAttempt is what has come of WebRTC with a peer.
type linkAttempt struct {
	works  bool
	err    error     // why it does not; nil: it was not tried, or works
	losses int       // how often it had worked, and then no link opened
	next   time.Time // not to be tried before
	told   bool      // the user knows that it does not work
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

// routeHistory are what this peer knows of the ways to others.
type routeHistory struct {
	mu     sync.Mutex    // guards the fields below
	routes []Route       // of the newest links
	far    time.Duration // the longest way of any link, there and back
	tried  map[string]linkAttempt
}

// keep forgets all peers but these.
func (w *routeHistory) keep(peers map[string]meta) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.far = 0
	w.routes = slices.DeleteFunc(w.routes, func(r Route) bool { _, ok := peers[r.Peer]; return !ok })
	for id := range w.tried {
		if _, ok := peers[id]; !ok {
			delete(w.tried, id)
		}
	}
}

// note remembers how a link has opened.
func (w *routeHistory) note(e ring.Edge, dialed bool, l ring.Link) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := reportOf(l).route(e, dialed, w.tried[e.Peer])
	if d, ok := l.(ring.Distant); ok {
		w.far = max(w.far, d.RTT())
	}
	if i := slices.IndexFunc(w.routes, r.sameLink); i >= 0 {
		w.routes[i] = r
		return
	}
	w.routes = append(w.routes, r)
}

func (r Route) sameLink(q Route) bool { return r.Peer == q.Peer && r.From == q.From }

// find returns the route of the links to a peer, or from it.
func (w *routeHistory) find(peer string, from bool) (Route, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.IndexFunc(w.routes, Route{Peer: peer, From: from}.sameLink)
	if i < 0 {
		return Route{}, false
	}
	return w.routes[i], true
}

// relayed returns the peers whose links go through members: those that this end has dialed, or accepted.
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

// longest returns how long it takes to the farthest neighbour and back.
func (w *routeHistory) longest() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.far
}

// anyRelayed reports whether any link goes through a member.
func (w *routeHistory) anyRelayed() bool { return len(w.relayed(true))+len(w.relayed(false)) > 0 }

// outcome takes up what has come of WebRTC with a peer.
func (w *routeHistory) outcome(peer string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tried == nil {
		w.tried = map[string]linkAttempt{}
	}
	a := w.tried[peer]
	a.works, a.err = err == nil, err
	w.tried[peer] = a
	for i, r := range w.routes {
		if r.Peer == peer && r.By == byMember {
			w.routes[i].Why = "neither end gets in to the other; WebRTC " + w.tried[peer].String()
		}
	}
}

// lost takes up that WebRTC with a peer does not work any more. It is tried again after a
// pause that doubles, lest a ring opens every few seconds in vain.
func (w *routeHistory) lost(peer string, err error) {
	w.outcome(peer, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	a := w.tried[peer]
	a.next = time.Now().Add(firstRetry << min(a.losses, 6))
	a.losses++
	w.tried[peer] = a
}

// due reports whether WebRTC with a peer is to be tried now.
func (w *routeHistory) due(peer string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	a := w.tried[peer]
	return !a.works && !time.Now().Before(a.next)
}

// works reports whether WebRTC has got through to a peer.
func (w *routeHistory) works(peer string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.tried[peer].works
}

// A link that goes through a member costs that member, and is slow: it is there so that
// training can begin at once. While the ring works its ends try WebRTC. If that gets
// through, this peer asks for the next view, whose ring takes the better way; the peers
// change to it between two steps.

const (
	trialLane = 1<<16 - 1 // no ring has so many lanes
	trialTime = 10 * time.Second
	// openTime is how long a way that has worked before may take to open, before the
	// next one is tried.
	openTime   = 4 * time.Second
	firstRetry = time.Minute // doubles
)

var errNoAnswer = fmt.Errorf("no packet has arrived within %v", trialTime)

// A routeSearch is for better ways, and runs while a ring stands. One goroutine uses it.
type routeSearch struct {
	running sync.WaitGroup
	cancel  context.CancelFunc // nil: it does not run
	views   int                // that may owe their better links to it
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

// follow takes up that a view follows another one. If its peers are the same, and nobody
// can dial some of them, there may be better links.
func (s *routeSearch) follow(was, is map[string]meta) {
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

// improve looks for better ways than those that the links of a view take, until ctx ends
// or one is found: then it calls renew.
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

// warnOnce says, once for each peer, that its links go through a member.
func (t *linkRouter) warnOnce() {
	for _, peer := range t.routeHistory.relayed(false) {
		if r, _ := t.routeHistory.find(peer, false); t.routeHistory.warnOnce(peer) {
			t.logger.Warn("links: " + relayWarning(t.self, r))
		}
	}
}

// tryAll tries WebRTC with all peers to which this one has links through members, and
// reports whether it gets through to any.
func (t *linkRouter) tryAll(ctx context.Context, epoch uint64) bool {
	var trials sync.WaitGroup
	peers := t.routeHistory.relayed(false)
	for _, peer := range peers {
		if !t.routeHistory.due(peer) {
			continue
		}
		trials.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, trialTime)
			defer cancel()
			t.trial(ctx, peer, epoch, t.rtc.Dial)
		})
	}
	trials.Wait()
	for _, peer := range peers {
		if t.routeHistory.works(peer) {
			return true
		}
	}
	return false
}

// trial opens a link for nothing but to see whether it can be.
func (t *linkRouter) trial(ctx context.Context, peer string, epoch uint64, open func(context.Context, ring.Edge) (ring.Link, error)) {
	l, err := open(ctx, ring.Edge{Self: t.self, Peer: peer, Epoch: epoch, Lane: trialLane})
	if err != nil && ctx.Err() != nil && !errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		return // it was not wanted any more, which says nothing about the way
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

// A linkError says why there is no way between two peers, which of them cannot be reached,
// and what helps.
type linkError struct {
	remedy string
	why    error
}

func (e *linkError) Error() string { return fmt.Sprintf("%v. %s", e.why, e.remedy) }
func (e *linkError) Unwrap() error { return e.why }

// explained adds a remedy to the error of a link that has not opened in time.
func (t *linkRouter) explained(e ring.Edge, dialed bool, err error) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err // the ring is not wanted any more, or a refusal says it all
	}
	from, _ := t.book.find(e.Self)
	to, _ := t.book.find(e.Peer)
	if !dialed {
		from, to = to, from
	}
	return &linkError{remedyFor(from, to), err}
}

const openPort = "open a port at one of them, and forward it (RINGRUN_BIND, RINGRUN_ADVERTISE)"

// remedyFor says what a link between two peers lacks.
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

// relayWarning says what helps where links go through a member.
func relayWarning(self string, r Route) string {
	via := r.Via
	if via == "" {
		via = "another peer"
	}
	return fmt.Sprintf("what is between %s and %s goes through %s, which is slower: nobody can dial either of the two, and %s. To make it faster %s, or name a TURN server (-turn)",
		self, r.Peer, via, strings.TrimPrefix(r.Why, "neither end gets in to the other; "), openPort)
}

// ParseLine reads Config.Line: "rate=20mbit,rtt=80ms,loss=1%", or some of it.
func ParseLine(text string) (slow.Line, error) { return slow.Parse(text) }

// ParseServers reads which servers of the user's help WebRTC: STUN servers as
// host:port,…, and TURN servers as user:password@host:port,….
func ParseServers(stun, turn string) (all []rtc.Server, err error) {
	for _, kind := range []struct {
		list string
		read func(string) (rtc.Server, error)
	}{{stun, rtc.STUN}, {turn, rtc.TURN}} {
		for _, part := range input.List(kind.list) {
			if part == "" {
				continue // there are none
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

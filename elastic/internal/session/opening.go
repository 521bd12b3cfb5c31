package session

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

// An Opening is the transport of a ring while that opens. It finds out which links to other hosts do not open. The
// session reports them in its vote on the next view, which then lacks one end of each; see membership.Config.Unreached.
type Opening struct {
	ring.Transport
	OpeningConfig
	view  uint64
	self  string
	ids   []string // by rank
	peers map[string]meta

	mu sync.Mutex // guards the fields below, and those of each attempt
	// attempts has the links that are opening, or have failed and count as broken.
	attempts map[*attempt]bool
	// breaking has the cause for each peer whose link opens, but does not hold; see breaks.go.
	breaking map[string]string
	// dialed has the peers to which this one has opened a link.
	dialed map[string]bool
	isOpen bool
}

// An OpeningConfig says when a link counts as broken.
type OpeningConfig struct {
	// Patience is how long a link may take to open.
	Patience time.Duration
	// BlamesErrors also counts a link that fails sooner. That is usual while views change quickly, so it is for rings that
	// keep failing.
	BlamesErrors bool
	// HasState reports whether this peer has the group's state. It must not block.
	HasState func() bool
}

// An attempt is one call of Dial or Accept.
type attempt struct {
	edge   ring.Edge
	dialed bool
	began  time.Time
	err    error // set once it has failed
}

// BeginOpening returns the Opening for the last learned view.
func (s *Session) BeginOpening(v membership.View, self string, cfg OpeningConfig) *Opening {
	o := &Opening{
		Transport: s.Links, OpeningConfig: cfg, view: v.Epoch, self: self, peers: s.book.all(),
		attempts: map[*attempt]bool{}, breaking: map[string]string{}, dialed: map[string]bool{},
	}
	for _, p := range v.Peers {
		o.ids = append(o.ids, p.ID)
	}

	s.opening.Store(o)
	return o
}

// unreached implements membership.Config.Unreached.
func (s *Session) unreached(view uint64) (peers []string, hasState bool) {
	o := s.opening.Load()
	if o == nil {
		return nil, false
	}
	if o.view == view {
		for _, l := range o.Broken() {
			peers = append(peers, l.Peer)
		}
	}
	return peers, o.HasState()
}

// Links returns the transport with which to open the ring.
func (o *Opening) Links() ring.Transport {
	if _, isOneHost := o.Transport.(ring.Sharer); isOneHost {
		return o.Transport
	}
	return o
}

// Dial implements ring.Transport.
func (o *Opening) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return o.watch(ctx, &attempt{edge: e, dialed: true}, o.Transport.Dial)
}

// Accept implements ring.Transport.
func (o *Opening) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return o.watch(ctx, &attempt{edge: e}, o.Transport.Accept)
}

func (o *Opening) watch(ctx context.Context, a *attempt, open func(context.Context, ring.Edge) (ring.Link, error)) (ring.Link, error) {
	a.began = time.Now()
	o.mu.Lock()
	o.attempts[a] = true
	o.mu.Unlock()

	link, err := open(ctx, a.edge)

	o.mu.Lock()
	defer o.mu.Unlock()
	a.err = err
	counts := time.Since(a.began) >= o.Patience || o.BlamesErrors && ctx.Err() == nil
	if err == nil || !counts || o.isOpen {
		delete(o.attempts, a)
	}
	if err == nil && a.dialed {
		o.dialed[a.edge.Peer] = true
	}
	return link, err
}

func (o *Opening) dialedPeers() map[string]bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return maps.Clone(o.dialed)
}

// Fail records why the ring has not opened. A link may be reset so early that no ring gets as far as a load test.
func (o *Opening) Fail(err error) {
	link, ok := errors.AsType[linkError](err)
	if !ok || !o.BlamesErrors {
		return
	}
	if f := failureOf(link.FailedLinkTo(), link); f.IsReset {
		o.blame(f.Peer, f.Cause)
	}
}

// blame makes the link to a peer count as broken, although it has opened.
func (o *Opening) blame(peer, cause string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.breaking[peer] = cause
}

// blameHosts blames all links of this peer between a pair of hosts.
func (o *Opening) blameHosts(hosts, cause string) {
	for _, peer := range o.ids {
		if o.pair(o.self, peer) == hosts {
			o.blame(peer, cause)
		}
	}
}

// pair names the hosts of two peers, alike in either order. It returns "" unless they are two hosts of the view.
func (o *Opening) pair(a, b string) string {
	one, hasOne := o.peers[a]
	other, hasOther := o.peers[b]
	if !hasOne || !hasOther || one.Place == other.Place {
		return ""
	}
	return min(one.Place, other.Place) + " " + max(one.Place, other.Place)
}

// hasPair reports whether the view has both hosts of a pair.
func (o *Opening) hasPair(hosts string) bool {
	one := slices.IndexFunc(o.ids, func(id string) bool { return strings.HasPrefix(hosts, o.peers[id].Place+" ") })
	return one >= 0 && slices.ContainsFunc(o.ids, func(id string) bool { return o.pair(o.ids[one], id) == hosts })
}

// Succeed records that the ring is open. Later links, as those of a program's own groups, may wait for their other ends.
func (o *Opening) Succeed() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.isOpen = true
}

// A BrokenLink is a link of this peer that does not open, or has broken.
type BrokenLink struct {
	Peer  string // the other end
	Host  string // of that peer
	Hosts string // names the hosts of both ends, alike at either end
	Text  string // names both ends, the cause and the remedy
}

// Broken returns one link for each peer on another host that this one cannot reach.
func (o *Opening) Broken() (all []BrokenLink) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.isOpen {
		return nil
	}

	failed := map[string]*attempt{}
	for a := range o.attempts {
		isOverdue := a.err != nil || time.Since(a.began) >= o.Patience
		if isOverdue && (failed[a.edge.Peer] == nil || explainsItself(a.err)) {
			failed[a.edge.Peer] = a
		}
	}

	own := o.peers[o.self]
	texts := map[string]string{}
	for peer, a := range failed {
		texts[peer] = a.describe(own, o.peers[peer])
	}
	for peer, cause := range o.breaking {
		texts[peer] = fmt.Sprintf("the link between %s and %s keeps breaking before a step is done (%s): %s", own.name(), o.peers[peer].name(), cause, breakRemedy)
	}

	for _, peer := range slices.Sorted(maps.Keys(texts)) {
		if hosts := o.pair(o.self, peer); hosts != "" {
			all = append(all, BrokenLink{Peer: peer, Host: o.peers[peer].Place, Hosts: hosts, Text: texts[peer]})
		}
	}
	return all
}

// describe returns the Text of a BrokenLink.
func (a *attempt) describe(own, other meta) string {
	from, to := own, other
	if !a.dialed {
		from, to = other, own
	}

	cause := remedyFor(from, to)
	if stall, ok := errors.AsType[stallError](a.err); ok {
		cause = stall.Error()
	} else if explainsItself(a.err) {
		cause = a.err.Error()
	}
	return fmt.Sprintf("no link opens between %s and %s: %s", from.name(), to.name(), cause)
}

// A stallError is that of a connection whose ends have greeted each other, but receive no more.
type stallError interface {
	error
	Stalls()
}

// explainsItself reports whether the error of a link says more than that nothing has happened.
func explainsItself(err error) bool {
	if _, ok := errors.AsType[stallError](err); ok {
		return true
	}
	return err != nil && !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled)
}

package session

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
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
	peers map[string]meta

	mu sync.Mutex // guards the fields below, and those of each attempt
	// attempts has the links that are opening, or have failed and count as broken.
	attempts map[*attempt]bool
	isOpen   bool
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
func (s *Session) BeginOpening(v membership.View, cfg OpeningConfig) *Opening {
	o := &Opening{Transport: s.Links, OpeningConfig: cfg, view: v.Epoch, peers: s.book.all(), attempts: map[*attempt]bool{}}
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
	return link, err
}

// Succeed records that the ring is open. Later links, as those of a program's own groups, may wait for their other ends.
func (o *Opening) Succeed() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.isOpen = true
}

// A BrokenLink is a link of this peer that does not open.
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

	for _, peer := range slices.Sorted(maps.Keys(failed)) {
		a := failed[peer]
		own, other := o.peers[a.edge.Self], o.peers[peer]
		if own.Place != other.Place {
			hosts := min(own.Place, other.Place) + " " + max(own.Place, other.Place)
			all = append(all, BrokenLink{Peer: peer, Host: other.Place, Hosts: hosts, Text: a.describe(own, other)})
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
	if loss, ok := errors.AsType[stallError](a.err); ok {
		cause = loss.Error()
	} else if explainsItself(a.err) {
		cause = a.err.Error()
	}
	return fmt.Sprintf("no link opens between %s and %s: %s", from.name(), to.name(), cause)
}

// A stallError is the error of a connection whose ends have connected, but receive no large packets.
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

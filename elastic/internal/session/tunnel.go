package session

import (
	"context"
	"io"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// Between two peers of which neither can dial the other, the membership node keeps a tunnel. This file
// makes that tunnel of a WebRTC link, which outlives rings: their links are streams in it. A link that
// opens before the tunnel works is relayed by a third peer; improve then asks for a new view, whose ring
// takes the tunnel.

// tunnelLane is the lane (link number) of tunnels; no ring has so many lanes.
const tunnelLane = 1<<16 - 1

// openTunnel is the function for membership.Node.UseTunnels.
func (t *linkRouter) openTunnel(ctx context.Context, peer string, dial bool) (io.ReadWriteCloser, error) {
	open := t.rtc.Accept
	if dial {
		open = t.rtc.Dial
	}
	l, err := open(ctx, ring.Edge{Self: t.self, Peer: peer, Lane: tunnelLane})
	if err != nil {
		return nil, err
	}
	if p, ok := l.(interface{ Path() string }); ok {
		t.routeHistory.update(peer, func(s *tunnelState) { s.path = p.Path() })
	}
	return &linkStream{Link: l}, nil
}

// A linkStream is a byte stream made of the bodies of a link's frames.
type linkStream struct {
	ring.Link
	rest int // bytes of the current body that were not read yet
}

func (s *linkStream) Write(b []byte) (int, error) {
	if err := s.Send(ring.Header{Kind: ring.Data, Length: uint32(len(b))}, b); err != nil {
		return 0, err
	}
	return len(b), nil
}

func (s *linkStream) Read(b []byte) (int, error) {
	for s.rest == 0 {
		h, err := s.Next()
		if err != nil {
			return 0, err
		}
		s.rest = int(h.Length)
	}
	n, err := s.Link.Read(b[:min(len(b), s.rest)])
	s.rest -= n
	return n, err
}

// A tunnelState is what is known of the tunnel to a peer.
type tunnelState struct {
	works  bool
	err    error     // why it does not; nil: it works, or may soon
	path   string    // the addresses of its ends
	renews int       // views that were asked for since a link has last taken it
	next   time.Time // earliest time to ask for another
	told   bool      // the user was warned that it does not work
}

func (s tunnelState) String() string {
	switch {
	case s.works:
		return "works, and is next"
	case s.err != nil:
		return "does not get through either: " + s.err.Error()
	}
	return "is being tried"
}

const (
	lookInterval = 200 * time.Millisecond // between two looks at the tunnels of relayed links
	// firstRetry is the time between two views for the sake of one tunnel. It doubles, so that rings do not
	// open in vain every few seconds.
	firstRetry = 10 * time.Second
	// measureAfter is when an urgent ring is replaced in any case; tunnels are open by then.
	measureAfter = 5 * time.Second
)

// improve watches the tunnels to the peers whose links are relayed, until ctx ends or one works. Then it
// calls renew. A relayed link is slow and loads the relay; it is there so that training can begin at once.
func (t *linkRouter) improve(ctx context.Context, renew func()) {
	tick := time.NewTicker(lookInterval)
	defer tick.Stop()
	for !t.look() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
	renew()
}

// look records the state of those tunnels, and reports whether a new view would have a better link. Of
// the two ends of a link only its dialer says so, and warns if there is no tunnel.
func (t *linkRouter) look() (better bool) {
	for _, r := range t.routeHistory.relayed() {
		works, err := t.node.Tunnel(r.Peer)
		warns := false
		t.routeHistory.update(r.Peer, func(s *tunnelState) {
			switch s.works, s.err = works, err; {
			case r.From:
			case works && time.Now().After(s.next):
				better, s.next = true, time.Now().Add(firstRetry<<min(s.renews, 8))
				s.renews++
			case err != nil && !s.told:
				warns, s.told = true, true
			}
		})
		if warns {
			r, _ = t.routeHistory.find(r.Peer, false)
			t.warnOfRelay(r)
		}
	}
	return better
}

func (t *linkRouter) warnOfRelay(r Route) {
	peers := t.book.all()
	if own, other := peers[t.self], peers[r.Peer]; own.outwards != other.outwards {
		t.logger.Warn("links: " + bypassWarning(own, other, r))
		return
	}
	t.logger.Warn("links: " + relayWarning(t.self, r, t.servers))
}

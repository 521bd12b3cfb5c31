package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"go.uber.org/zap"
)

// Tunnels: kept connections between two members that can both only dial outwards. An Opener makes
// them through the NATs of the two, for which it needs a relay; so they are opened as soon as both
// are in a view, and then serve without one. Others are opened on request. Since neither end can dial back, a tunnel carries
// streams itself (mux.go).
//
// With tunnels, a majority continues when the last dialable member dies, unless it dies in the seconds before they
// are open. Between symmetric NATs a tunnel needs a TURN server.
//
// This package does not close a silent tunnel, because there may be no way to open another. Such a tunnel is
// not used, and is replaced if a new one opens before it is heard again.

// An Opener returns a reliable byte stream to a member, which both ends have authenticated and which
// is encrypted. One end calls it with dial set; the other waits for that until ctx ends.
type Opener func(ctx context.Context, peer string, dial bool) (io.ReadWriteCloser, error)

// Tunnels holds the tunnels of a Network.
type Tunnels struct {
	net *Network

	mu    sync.Mutex // guards the fields below, and those of each tunnel
	open  Opener     // nil: there are no tunnels
	view  consensus.View
	asked map[string]bool    // the peers for which Want was called
	peers map[string]*tunnel // by the ID of the other end
}

// A tunnel is the connection to one peer, and the state of opening it.
type tunnel struct {
	conn   *conn // nil: none is open
	addr   netip.AddrPort
	stop   context.CancelFunc // ends the opening; nil: the view wants no tunnel to this peer
	retry  chan struct{}      // cuts the dialer's backoff short
	wanted time.Time          // since when a connection is missing
	err    error              // of the last attempt
}

const (
	// maxMesh is the largest number of peers that cannot be dialed among which each has a tunnel to
	// each. With more there are only those on request.
	maxMesh = 16

	openTime   = 10 * time.Second // for one attempt
	maxReopen  = time.Minute      // the longest backoff between two attempts
	closeGrace = time.Second      // for the last frames when this peer ends
)

// Use starts to keep tunnels.
func (ts *Tunnels) Use(open Opener) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.open = open
	ts.update()
}

// Want asks for a tunnel to a peer of the view, as that peer must too, and reports whether it works.
// If it does not, and not just for a moment, the error says why.
func (ts *Tunnels) Want(id string) (live bool, err error) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if !ts.asked[id] && ts.view.Rank(id) >= 0 {
		ts.asked[id] = true
		ts.update()
	}
	switch t := ts.peers[id]; {
	case t == nil:
		return false, nil
	case t.conn != nil && t.conn.live():
		return true, nil
	case t.conn != nil || time.Since(t.wanted) < openTime:
		return false, nil
	case t.err == nil || errors.Is(t.err, context.DeadlineExceeded):
		return false, fmt.Errorf("no packet has arrived within %v", openTime)
	default:
		return false, t.err
	}
}

// follow records a new view.
func (ts *Tunnels) follow(v consensus.View) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.view = v
	maps.DeleteFunc(ts.asked, func(id string, _ bool) bool { return v.Rank(id) < 0 })
	ts.update()
}

// update starts and stops opening tunnels, as the view wants. It is called with mu held.
func (ts *Tunnels) update() {
	if ts.open == nil || ts.view.Rank(ts.net.Self.ID) < 0 || ts.net.ctx.Err() != nil {
		return
	}
	want := ts.partners()
	for id, t := range ts.peers {
		if _, stays := want[id]; !stays && t.stop != nil {
			t.stop()
			t.stop = nil
			ts.net.running.Go(func() { ts.retire(id, t) })
		}
	}
	for id, addr := range want {
		t := ts.peers[id]
		if t == nil {
			t = &tunnel{addr: addr, retry: make(chan struct{}, 1), wanted: time.Now()}
			ts.peers[id] = t
		}
		if t.stop != nil {
			signal(t.retry) // the view may have a new relay
			continue
		}
		keep := ts.accept
		if ts.net.Self.ID < id {
			keep = ts.dial
		}
		ctx, stop := context.WithCancel(ts.net.ctx)
		t.stop = stop
		ts.net.running.Go(func() { keep(ctx, id, t) })
	}
}

// partners returns the peers of the view to which this one keeps tunnels, with their addresses.
func (ts *Tunnels) partners() map[string]netip.AddrPort {
	all := make(map[string]netip.AddrPort)
	hidden := slices.DeleteFunc(slices.Clone(ts.view.Peers), func(p consensus.Peer) bool { return !OnlyDialsOut(p.Addr) })
	mesh := len(hidden) <= maxMesh && Virtual(ts.net.Addr().Addr())
	for _, p := range ts.view.Peers {
		if at, err := netip.ParseAddrPort(p.Addr); err == nil && p.ID != ts.net.Self.ID && (ts.asked[p.ID] || mesh && Virtual(at.Addr())) {
			all[p.ID] = at
		}
	}
	return all
}

// dial opens the tunnel to a peer, and another whenever that has ended or is silent.
func (ts *Tunnels) dial(ctx context.Context, id string, t *tunnel) {
	for pause := firstBackoff; ctx.Err() == nil; {
		if ts.live(id) == nil {
			attempt, cancel := context.WithTimeout(ctx, openTime)
			link, err := ts.open(attempt, id, true)
			cancel()
			if !ts.opened(id, t, true, link, err) {
				select {
				case <-time.After(pause):
					pause = min(2*pause, maxReopen)
				case <-t.retry:
					pause = firstBackoff
				case <-ctx.Done():
				}
				continue
			}
		}
		pause = firstBackoff
		ts.awaitSilence(ctx, id)
	}
}

// awaitSilence returns when the tunnel to a peer is silent at two looks in a row. One is not enough:
// this process may have been stopped, and not have read its packets yet.
func (ts *Tunnels) awaitSilence(ctx context.Context, id string) {
	for looks := 0; looks < 2 && sleep(ctx, pingInterval); looks++ {
		if ts.live(id) != nil {
			looks = -1
		}
	}
}

// accept takes each tunnel that a peer dials.
func (ts *Tunnels) accept(ctx context.Context, id string, t *tunnel) {
	for ctx.Err() == nil {
		if link, err := ts.open(ctx, id, false); !ts.opened(id, t, false, link, err) {
			sleep(ctx, urgentBackoff)
		}
	}
}

// opened records the result of an Opener, and reports whether there is a new connection.
func (ts *Tunnels) opened(id string, t *tunnel, ours bool, link io.ReadWriteCloser, err error) bool {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if t.err = err; err != nil {
		ts.net.Logger.Debug("gossip: no tunnel", zap.String("to", id), zap.Error(err))
		return false
	}
	if ts.peers[id] != t { // retire has been faster
		link.Close()
		return false
	}
	if t.conn != nil {
		t.conn.close()
	}
	c := newConn(ts.net, id, ours, link, tunnelAddr(id))
	c.mux = newMux(ours, tunnelAddr(ts.net.Self.ID), c.remote, c.done, ts.net.port.Serve)
	t.conn = c
	ts.net.Logger.Info("gossip: a tunnel is open", zap.String("with", id))
	ts.net.running.Go(func() { ts.run(t, c) })
	return true
}

// tunnelAddr returns the address of a peer's end of a tunnel. It is virtual, even if the peer can be dialed.
func tunnelAddr(id string) net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(VirtualAddr(id), 0))
}

// run serves a connection until it ends. If this peer ends first, the streams get a moment to send
// what was written to them.
func (ts *Tunnels) run(t *tunnel, c *conn) {
	defer context.AfterFunc(ts.net.ctx, func() {
		if !c.live() {
			c.close()
		}
		defer time.AfterFunc(closeGrace, c.close).Stop()
		c.mux.shut()
		c.mux.put(nil)
		<-c.done
	})()
	ts.net.pool.changed()
	c.run()
	c.mux.shut()
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if t.conn == c {
		t.conn, t.wanted = nil, time.Now()
	}
}

// retire closes a tunnel that the view does not want, once it is silent. Until then it may carry the
// ring of the view before, and the news that the other end is excluded.
func (ts *Tunnels) retire(id string, t *tunnel) {
	ts.awaitSilence(ts.net.ctx, id)
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if t.stop == nil && ts.peers[id] == t && ts.net.ctx.Err() == nil {
		delete(ts.peers, id)
		if t.conn != nil {
			t.conn.close()
		}
	}
}

// retryAll makes the dialers try again at once: a relay has been found, or another network.
func (ts *Tunnels) retryAll() {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for _, t := range ts.peers {
		signal(t.retry)
	}
}

// live returns the tunnel to a peer, or nil if there is none or it is silent.
func (ts *Tunnels) live(id string) *conn {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if t := ts.peers[id]; t != nil && t.conn != nil && t.conn.live() {
		return t.conn
	}
	return nil
}

// to is live for the peer with an address.
func (ts *Tunnels) to(addr netip.AddrPort) *conn {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for _, t := range ts.peers {
		if t.addr == addr && t.conn != nil && t.conn.live() {
			return t.conn
		}
	}
	return nil
}

// list returns the live tunnels, by the ID of the other end.
func (ts *Tunnels) list() (all []*conn) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(ts.peers)) {
		if c := ts.peers[id].conn; c != nil && c.live() {
			all = append(all, c)
		}
	}
	return all
}

// routes returns the route through the tunnel to a peer, if that is live.
func (ts *Tunnels) routes(addr netip.AddrPort) []route {
	c := ts.to(addr)
	if c == nil {
		return nil
	}
	return []route{{open: func(context.Context) (net.Conn, error) { return c.mux.open() }}}
}

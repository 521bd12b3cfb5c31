package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// A pool holds the kept connections of a Network: long-lived connections between a peer behind a NAT
// and its relays, the members that forward its traffic. It has those that this peer opened, as its
// selector directs, and those for which this peer is the relay. For the failure detector it records
// since when a disconnected peer is silent. A neighbour is a peer behind the same NAT.
type pool struct {
	net     *Network
	began   time.Time
	changes chan struct{} // wakes maintain
	started sync.Once     // maintain

	mu       sync.Mutex // guards the fields below
	selector *selector
	conns    map[string]*conn          // by the ID of the other end
	members  map[string]netip.AddrPort // of the newest view; replaced, never modified
	gone     map[string]silence        // peers whose connection has ended
	woke     time.Time                 // when this process last resumed from a stop
	givenUp  map[string]bool           // members given up as dead in this view
	former   []formerRelay             // most recent first
	group    string                    // see origin
	warned   map[string]bool           // warnings that were logged
}

func newPool(n *Network) *pool {
	return &pool{
		net: n, began: time.Now(), changes: make(chan struct{}, 1), selector: newSelector(n.Self.ID),
		conns: make(map[string]*conn), gone: make(map[string]silence), givenUp: make(map[string]bool),
		warned: make(map[string]bool),
	}
}

// connect opens and keeps a connection to a member by one of the routes; id is "" if unknown.
// It also accepts another peer of the run at that address, unless that is already connected.
func (k *pool) connect(ctx context.Context, id string, routes []route) (*conn, error) {
	s, w, err := k.net.dialFirst(ctx, routes, hello.Keep)
	if err != nil {
		return nil, err
	}
	if id != "" && k.get(w.ID) != nil {
		err = errIfOther(id, w.ID)
	}
	var c *conn
	if err == nil {
		err = k.net.explainStall(ctx, routes, func() (err error) {
			c, err = k.secure(ctx, s, w.ID, true)
			return err
		})
	}
	if err != nil {
		s.Close()
	}
	return c, err
}

// secure runs the TLS handshake on a stream, and adds the connection to the pool.
func (k *pool) secure(ctx context.Context, s *Stream, id string, ours bool) (*conn, error) {
	cfg, err := k.net.TLS()
	if err != nil {
		return nil, err
	}
	cfg = trust.Expect(cfg, id)
	over := tls.Server(s, cfg)
	if ours {
		over = tls.Client(s, cfg)
	}
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	if err := over.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	over.SetDeadline(time.Time{}) // a conn sets its own
	return k.keep(id, ours, over)
}

// errCrossed is returned together with the other end's connection, which stays.
var errCrossed = errors.New("the other end has opened a connection as well")

// keep adds an authenticated connection to the pool, replacing an older one with the same peer; ours
// means that this end opened it.
func (k *pool) keep(id string, ours bool, over net.Conn) (*conn, error) {
	c := newConn(k.net, id, ours, over, over.RemoteAddr())
	k.mu.Lock()
	defer k.mu.Unlock()
	if old := k.conns[id]; old != nil {
		// Two neighbours may have dialed each other: both keep the connection that the lower ID opened.
		if old.ours != ours && ours != (k.net.Self.ID < id) {
			return old, errCrossed
		}
		old.close()
	}
	k.conns[id] = c
	delete(k.gone, id)
	k.net.running.Go(func() { k.run(c) })
	return c, nil
}

// run serves a connection until it ends, and then removes it.
func (k *pool) run(c *conn) {
	defer context.AfterFunc(k.net.ctx, c.close)()
	k.changed()
	if k.net.outwards.Load() {
		if !Virtual(k.net.addrOf(c.id).Addr()) {
			k.net.running.Go(func() { k.net.observe(AddrPort(c.remote)) }) // this peer may be in another network now
			k.net.Tunnels.retryAll()
		} else if !c.ours {
			k.net.running.Go(func() { k.probeNeighbour(c) })
		}
	}
	k.net.Logger.Debug("gossip: a relay connection is open", zap.String("with", c.id), zap.Bool("ours", c.ours))
	c.run()
	k.ended(c)
	k.net.Logger.Debug("gossip: a relay connection has ended", zap.String("with", c.id), zap.Bool("ours", c.ours))
	k.changed()
}

// ended removes a connection and records the peer's silence. If none that this peer opened is left,
// and this one was not closed by the other end, this peer may have moved to another network.
func (k *pool) ended(c *conn) {
	relays := k.relays(c)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.conns[c.id] != c {
		return
	}
	s := c.silence()
	delete(k.conns, c.id)
	k.gone[c.id] = s
	k.net.reportMissing(c.id, s)
	if c.ours {
		k.selector.lost(c.id, time.Since(k.began))
	}
	if at := AddrPort(c.remote); relays {
		others := slices.DeleteFunc(k.former, func(r formerRelay) bool { return r.at == at || r.id == c.id })
		k.former = append([]formerRelay{{c.id, at, time.Now(), elapsed(s.heard) > quietSilence, c.foreign}}, others[:min(len(others), maxFormer-1)]...)
	}
	for _, other := range k.conns {
		if other.ours {
			return
		}
	}
	if !s.cut {
		k.net.routes.moved(func(id string) bool { return k.conns[id] != nil })
	}
}

// relays reports whether a connection leads from this peer to one that can be dialed from anywhere.
func (k *pool) relays(c *conn) bool { return c.ours && !Virtual(k.net.addrOf(c.id).Addr()) }

func (k *pool) changed() { signal(k.changes) }

const (
	maintainInterval = time.Second            // between two rounds of maintain, unless a connection changes
	urgentInterval   = 100 * time.Millisecond // the same while there is no relay
	connectTime      = 5 * time.Second        // timeout for opening a kept connection
)

// start begins to keep connections to relays, if this peer does not do so yet.
func (k *pool) start() { k.started.Do(func() { k.net.running.Go(k.maintain) }) }

// maintain opens and closes connections until this peer ends, and announces its relays when they
// change.
func (k *pool) maintain() {
	told := ""
	for {
		dial, drop, pause := k.next()
		for _, id := range dial {
			k.net.running.Go(func() { k.open(id) })
		}
		for _, id := range drop {
			if c := k.get(id); c != nil {
				c.close()
			}
		}
		told = k.announce(told)
		select {
		case <-k.changes:
		case <-time.After(pause):
		case <-k.net.ctx.Done():
			return
		}
	}
}

// announce gossips this peer's Meta if it differs from known, and returns the Meta last announced.
func (k *pool) announce(known string) string {
	g, now := k.net.gossip.Load(), string(k.net.Meta())
	if g == nil || now == known {
		return known
	}
	(*g).Announce()
	return now
}

// next returns the connections to open and to close, and the time until the next round.
func (k *pool) next() (dial, drop []string, pause time.Duration) {
	hosts, near := k.hosts()
	k.mu.Lock()
	defer k.mu.Unlock()
	for id, c := range k.conns {
		if !c.ours && k.net.outwards.Load() {
			delete(hosts, id) // a neighbour has opened it
		}
	}
	k.selector.setCandidates(hosts, near)
	for id, c := range k.conns {
		if c.ours {
			k.selector.opened(id) // it may have been opened by the reachability check
		}
	}
	dial, drop = k.selector.next(time.Since(k.began))
	if k.selector.relays() == 0 {
		return dial, drop, urgentInterval
	}
	return dial, drop, maintainInterval
}

// hosts returns the selector's candidates, as a map from ID to host, and which are neighbours. They
// are the dialable members and the neighbours, and the former relays while there is no relay. If
// this peer is dialable itself, they are the members that do not answer at their advertised address.
func (k *pool) hosts() (hosts map[string]string, near map[string]bool) {
	hosts, near = make(map[string]string), make(map[string]bool)
	if !k.net.outwards.Load() {
		for id, at := range k.net.routes.behindNAT() {
			hosts[id] = at.Addr().String()
		}
		return hosts, nil
	}
	add := func(id string, at netip.AddrPort) {
		if id != k.net.Self.ID && at.IsValid() && !Virtual(at.Addr()) {
			hosts[id], near[id] = at.Addr().String(), Virtual(k.net.addrOf(id).Addr())
		}
	}
	for _, r := range k.lostRelays() {
		if !r.foreign || time.Since(r.lost) > urgentBackoff { // the selector would call again at once
			add(r.id, r.at)
		}
	}
	for _, c := range k.list() {
		_, proven, _ := k.net.routes.about(c.id)
		add(c.id, proven)
	}
	for id, at := range k.view() {
		add(id, at)
	}
	seen := k.net.seenAt()
	for id, p := range k.net.routes.all() {
		add(id, p.addr)
		at, _ := p.meta.near(seen)
		add(id, at)
	}
	return hosts, near
}

// open opens a connection that the selector wants.
func (k *pool) open(id string) {
	ctx, cancel := context.WithTimeout(k.net.ctx, connectTime)
	defer cancel()
	var routes []route
	if at := k.net.addrOf(id); at.IsValid() {
		routes = k.net.directRoutes(id, at)
	}
	for _, r := range k.formerRelays() {
		if r.id == id && !slices.ContainsFunc(routes, func(by route) bool { return by.at == r.at.String() }) {
			routes = slices.Insert(routes, 0, route{at: r.at.String()})
		}
	}
	for i := range routes {
		routes[i].want = ""
	}
	if c, err := k.connect(ctx, id, routes); err != nil || c.id != id {
		k.net.Logger.Debug("gossip: no connection", zap.String("to", id), zap.Error(err))
		if m, ok := errors.AsType[*hello.MismatchError](err); ok && m.Theirs && len(k.lostRelays()) > 0 {
			k.warnOtherRun(routes[0].at)
		}
		k.mu.Lock()
		k.selector.lost(id, time.Since(k.began))
		k.mu.Unlock()
		k.changed()
	}
}

// probeNeighbour dials a neighbour that has connected to us: a later refusal proves its death only
// at an address where it has answered before.
func (k *pool) probeNeighbour(c *conn) {
	ctx, cancel := context.WithTimeout(k.net.ctx, connectTime)
	defer cancel()
	at := netip.AddrPortFrom(AddrPort(c.remote).Addr(), k.net.addrOf(c.id).Port())
	if s, _, err := k.net.dialFirst(ctx, []route{{at: at.String()}}, hello.Probe); err == nil {
		s.Close()
	}
}

// follow records a new view: the origin of its group, and its members.
func (k *pool) follow(origin string, members map[string]netip.AddrPort) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.group, k.members = origin, members
	clear(k.givenUp)
	for _, c := range k.conns {
		c.ping() // the other end may count on us only now
	}
	maps.DeleteFunc(k.gone, func(id string, _ silence) bool { return !members[id].IsValid() })
}

// view returns where the members of the newest view are, by ID.
func (k *pool) view() map[string]netip.AddrPort {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.members
}

// get returns the connection to a peer, or nil.
func (k *pool) get(id string) *conn {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.conns[id]
}

// list returns the connections, in random order.
func (k *pool) list() []*conn {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.conns))
}

// idOf returns the ID of the member with an address, or of the connected peer with that virtual
// address; "": there is none.
func (k *pool) idOf(addr netip.AddrPort) string {
	for id, at := range k.view() {
		if at == addr {
			return id
		}
	}
	if Virtual(addr.Addr()) {
		for _, c := range k.list() {
			if VirtualAddr(c.id) == addr.Addr() {
				return c.id
			}
		}
	}
	return ""
}

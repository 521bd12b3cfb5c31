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

	"github.com/ringrun/ringrun/membership/internal/hello"
	"go.uber.org/zap"
)

// A pool has the kept connections of a Network: those that this peer has opened to its relays, and
// those of peers whose relay it is. It opens new ones as its selector says, and remembers since
// when a peer that has lost its connection is silent.
type pool struct {
	net     *Network
	began   time.Time
	changes chan struct{} // wakes maintain
	started sync.Once     // maintain

	mu       sync.Mutex // guards the fields below
	selector *selector
	conns    map[string]*conn          // by the ID of the other end
	members  map[string]netip.AddrPort // of the newest view; it is replaced, never changed
	gone     map[string]silence        // of those whose connection has ended
	woke     time.Time                 // when this process last went on after it had been stopped
	givenUp  map[string]bool           // members on which this peer does not count in this view
}

func newPool(n *Network) *pool {
	return &pool{
		net: n, began: time.Now(), changes: make(chan struct{}, 1), selector: newSelector(n.Self.ID),
		conns: make(map[string]*conn), gone: make(map[string]silence), givenUp: make(map[string]bool),
	}
}

// connect opens and keeps a connection to a member by one of some routes; id is "" if it is not
// known. Another peer of the run that has taken the address of that member is as good.
func (k *pool) connect(ctx context.Context, id string, routes []route) (*conn, error) {
	s, w, err := k.net.dialFirst(ctx, routes, hello.Keep)
	if err != nil {
		return nil, err
	}
	if id != "" && k.to(w.ID) != nil {
		err = errIfOther(id, w.ID)
	}
	var c *conn
	if err == nil {
		c, err = k.secure(ctx, s, w.ID, true)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return c, nil
}

// secure encrypts a stream, and keeps it.
func (k *pool) secure(ctx context.Context, s *Stream, id string, ours bool) (*conn, error) {
	cfg, err := k.net.TLS()
	if err != nil {
		return nil, err
	}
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

var errCrossed = errors.New("the other end has opened a connection as well")

// keep adds a connection to the pool, in place of an older one with the same peer; ours says that
// this end has opened it. Any connection will do on which both ends have authenticated. If the
// other end cannot dial its remote address, it carries packets but cannot be used to dial back.
func (k *pool) keep(id string, ours bool, over net.Conn) (*conn, error) {
	c := newConn(k.net, id, ours, over)
	k.mu.Lock()
	defer k.mu.Unlock()
	if old := k.conns[id]; old != nil {
		// Two neighbours may have opened one each: both keep that of the first by ID.
		if old.ours != ours && ours != (k.net.Self.ID < id) {
			return nil, errCrossed
		}
		old.close()
	}
	k.conns[id] = c
	delete(k.gone, id)
	k.net.running.Go(func() { k.run(c) })
	return c, nil
}

// run lives as long as a connection.
func (k *pool) run(c *conn) {
	defer context.AfterFunc(k.net.ctx, c.close)()
	k.changed()
	if k.net.outwards.Load() {
		if !Virtual(k.net.addrOf(c.id).Addr()) {
			k.net.running.Go(func() { k.net.observe(AddrPort(c.from())) }) // this peer may be in another network now
		} else if !c.ours {
			k.net.running.Go(func() { k.probeNeighbour(c) })
		}
	}
	k.net.Logger.Debug("gossip: a connection is kept", zap.String("with", c.id), zap.Bool("ours", c.ours))
	c.run()
	k.ended(c)
	k.net.Logger.Debug("gossip: a connection that was kept has ended", zap.String("with", c.id), zap.Bool("ours", c.ours))
	k.changed()
}

// ended notes since when a peer is silent. If this peer has lost the last connection that it had
// opened, and no host has ended that, it may be in another network.
func (k *pool) ended(c *conn) {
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
	for _, other := range k.conns {
		if other.ours {
			return
		}
	}
	if !s.cut {
		k.net.routes.moved(func(id string) bool { return k.conns[id] != nil })
	}
}

func (k *pool) changed() {
	select {
	case k.changes <- struct{}{}:
	default:
	}
}

const (
	lookIdle    = time.Second // between two looks at the connections, unless something happens to one
	lookAlone   = 100 * time.Millisecond
	connectTime = 5 * time.Second // for a connection to be kept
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
			if c := k.to(id); c != nil {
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

// announce has gossip spread the Meta of this peer, unless that is what the others know. It returns
// what they know then.
func (k *pool) announce(known string) string {
	g, now := k.net.gossip.Load(), string(k.net.Meta())
	if g == nil || now == known {
		return known
	}
	(*g).Announce()
	return now
}

// next returns to whom connections are to be opened now, which are to be closed, and when to look
// again.
func (k *pool) next() (dial, drop []string, pause time.Duration) {
	hosts := k.hosts()
	k.mu.Lock()
	defer k.mu.Unlock()
	for id, c := range k.conns {
		if !c.ours && k.net.outwards.Load() {
			delete(hosts, id) // a neighbour has opened it
		}
	}
	k.selector.setCandidates(hosts)
	for id, c := range k.conns {
		if c.ours {
			k.selector.opened(id) // perhaps while this peer asked whether it is reached
		}
	}
	dial, drop = k.selector.next(time.Since(k.began))
	if len(k.conns) == 0 {
		return dial, drop, lookAlone
	}
	return dial, drop, lookIdle
}

// hosts returns the candidates for the selector, as hosts by ID: the members that can be dialed,
// or, if this peer can be dialed itself, those that do not answer at the address by which the
// others know them.
func (k *pool) hosts() map[string]string {
	hosts := make(map[string]string)
	if !k.net.outwards.Load() {
		for id, at := range k.net.routes.behindNAT() {
			hosts[id] = at.Addr().String()
		}
		return hosts
	}
	add := func(id string, at netip.AddrPort) {
		if id != k.net.Self.ID && at.IsValid() && !Virtual(at.Addr()) {
			hosts[id] = at.Addr().String()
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
	return hosts
}

// open opens a connection that the selector wants.
func (k *pool) open(id string) {
	ctx, cancel := context.WithTimeout(k.net.ctx, connectTime)
	defer cancel()
	routes := k.net.directRoutes(id, k.net.addrOf(id))
	for i := range routes {
		routes[i].want = ""
	}
	if c, err := k.connect(ctx, id, routes); err != nil || c.id != id {
		k.net.Logger.Debug("gossip: no connection", zap.String("to", id), zap.Error(err))
		k.mu.Lock()
		k.selector.lost(id, time.Since(k.began))
		k.mu.Unlock()
		k.changed()
	}
}

// probeNeighbour dials a neighbour that has opened a connection: a refusal will prove its death only
// where it has answered before.
func (k *pool) probeNeighbour(c *conn) {
	ctx, cancel := context.WithTimeout(k.net.ctx, connectTime)
	defer cancel()
	at := netip.AddrPortFrom(AddrPort(c.from()).Addr(), k.net.addrOf(c.id).Port())
	if s, _, err := k.net.dialFirst(ctx, []route{{at: at.String()}}, hello.Probe); err == nil {
		s.Close()
	}
}

// follow records the members of a new view.
func (k *pool) follow(members map[string]netip.AddrPort) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.members = members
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

// to returns the connection with a peer; nil: there is none.
func (k *pool) to(id string) *conn {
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

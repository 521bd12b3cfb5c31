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

// A keeper has the connections that are kept: those of this peer to members, because it can only
// dial outwards, and those of such peers to this one. It remembers for how long others were silent.
type keeper struct {
	net     *Network
	began   time.Time
	news    chan struct{} // there is another connection, or one less
	holding sync.Once

	mu       sync.Mutex // guards the fields below
	selector *selector
	conns    map[string]*conn          // by the ID of the other end
	members  map[string]netip.AddrPort // of the newest view; it is replaced, never changed
	gone     map[string]silence        // of those whose connection has ended
	woke     time.Time                 // when this process went on that had been stopped
	givenUp  map[string]bool           // members on which this peer does not count in this view
}

func newKeeper(n *Network) *keeper {
	return &keeper{
		net: n, began: time.Now(), news: make(chan struct{}, 1), selector: newSelector(n.Self.ID),
		conns: make(map[string]*conn), gone: make(map[string]silence), givenUp: make(map[string]bool),
	}
}

// connect opens a connection to a member that one of some routes leads to, and keeps it; id is ""
// if it is not known. If another peer of the run answers there, which has taken the place of that
// member, it is as good.
func (k *keeper) connect(ctx context.Context, id string, routes []route) (*conn, error) {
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
func (k *keeper) secure(ctx context.Context, s *Stream, id string, ours bool) (*conn, error) {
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

// keep uses a connection until it ends, in place of an older one with the same peer. It may be of
// any kind, if both ends have proved who they are; ours says that this end has opened it. Where the
// other end cannot dial its remote address, it carries packets, but nobody can be called over it.
func (k *keeper) keep(id string, ours bool, over net.Conn) (*conn, error) {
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
	k.net.running.Go(func() { k.carry(c) })
	return c, nil
}

// carry lives as long as the connection.
func (k *keeper) carry(c *conn) {
	defer context.AfterFunc(k.net.ctx, c.close)()
	k.changed()
	if k.net.outwards.Load() {
		if !Virtual(k.net.addrOf(c.id).Addr()) {
			k.net.running.Go(func() { k.net.observe(AddrPort(c.from())) }) // this peer may be in another network now
		} else if !c.ours {
			k.net.running.Go(func() { k.acquaint(c) })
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
func (k *keeper) ended(c *conn) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.conns[c.id] != c {
		return
	}
	s := c.silence()
	delete(k.conns, c.id)
	k.gone[c.id] = s
	k.net.missed(c.id, s)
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

func (k *keeper) changed() {
	select {
	case k.news <- struct{}{}:
	default:
	}
}

const (
	lookIdle    = time.Second // between two looks at the connections, unless something happens to one
	lookAlone   = 100 * time.Millisecond
	connectTime = 5 * time.Second // for a connection to be kept
)

// hold begins to keep connections to members, if this peer does not do so yet.
func (k *keeper) hold() { k.holding.Do(func() { k.net.running.Go(k.maintain) }) }

// maintain keeps connections to members until this peer ends, and tells the others how it is
// reached by that.
func (k *keeper) maintain() {
	told := ""
	for {
		dial, drop, pause := k.next()
		for _, id := range dial {
			k.net.running.Go(func() { k.open(id) })
		}
		for _, c := range drop {
			c.close()
		}
		told = k.tell(told)
		look := time.NewTimer(pause)
		select {
		case <-k.news:
		case <-look.C:
		case <-k.net.ctx.Done():
			return
		}
		look.Stop()
	}
}

// tell tells the others how this peer is reached, unless they know it. It returns what they know.
func (k *keeper) tell(known string) string {
	g, now := k.net.gossip.Load(), string(k.net.Meta())
	if g == nil || now == known {
		return known
	}
	(*g).Announce()
	return now
}

// next returns to whom connections are to be opened now, which are to be closed, and when to look
// again.
func (k *keeper) next() (dial []string, drop []*conn, pause time.Duration) {
	hosts := k.hosts()
	k.mu.Lock()
	defer k.mu.Unlock()
	for id, c := range k.conns {
		if !c.ours && k.net.outwards.Load() {
			delete(hosts, id) // a neighbour has opened it
		}
	}
	k.selector.know(hosts)
	for id, c := range k.conns {
		if c.ours {
			k.selector.opened(id) // perhaps while this peer asked whether it is reached
		}
	}
	dial, surplus := k.selector.next(time.Since(k.began))
	for _, id := range surplus {
		if c := k.conns[id]; c != nil {
			drop = append(drop, c)
		}
	}
	if len(k.conns) == 0 {
		return dial, drop, lookAlone
	}
	return dial, drop, lookIdle
}

// hosts returns the hosts of all to whom a connection may be kept, by ID: of those that can be
// dialed, or, if this peer is reached, of those that do not answer where the others know them.
func (k *keeper) hosts() map[string]string {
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
func (k *keeper) open(id string) {
	ctx, cancel := context.WithTimeout(k.net.ctx, connectTime)
	defer cancel()
	routes := k.net.directly(id, k.net.addrOf(id))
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

// acquaint dials a neighbour that has opened a connection: a refusal will prove its death only
// where it has answered before.
func (k *keeper) acquaint(c *conn) {
	ctx, cancel := context.WithTimeout(k.net.ctx, connectTime)
	defer cancel()
	at := netip.AddrPortFrom(AddrPort(c.from()).Addr(), k.net.addrOf(c.id).Port())
	if s, _, err := k.net.dialFirst(ctx, []route{{at: at.String()}}, hello.Probe); err == nil {
		s.Close()
	}
}

// follow takes up the members of a new view.
func (k *keeper) follow(members map[string]netip.AddrPort) {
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
func (k *keeper) view() map[string]netip.AddrPort {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.members
}

// member returns where a member of the newest view is.
func (k *keeper) member(id string) netip.AddrPort { return k.view()[id] }

// to returns the connection with a peer; nil: there is none.
func (k *keeper) to(id string) *conn {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.conns[id]
}

// list returns the connections, in an order of its own.
func (k *keeper) list() []*conn {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.conns))
}

// idOf returns the member of the view with an address, or who has a connection and is the one that
// a virtual address stands for; "": nobody.
func (k *keeper) idOf(addr netip.AddrPort) string {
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

package session

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/shm"
	"github.com/ringrun/ringrun/ring/tcp"
	"go.uber.org/zap"
)

// linkRouter opens each link by the best way between its two ends. Whether they share memory
// both know from the view. Beyond a host the end that dials the link chooses, and the
// other one lets in whatever comes: TCP, which either of them may have dialed, or which
// goes through a member if neither gets in to the other; and WebRTC, once it has got
// through between the two, see linkRouter.improve.
type linkRouter struct {
	self         string
	shm          *shm.Transport // nil where there is no shared memory
	tcp          *tcp.Transport
	rtc          ring.Transport // nil until there is a node
	node         network
	book         *addressBook
	routeHistory routeHistory
	logger       *zap.Logger
}

// A network is what a node offers for links, beside views.
type network interface {
	Dial(ctx context.Context, peer, service string) (c net.Conn, via string, err error)
	Listen(service string) (net.Listener, error)
}

// service is what the detours of links ask for at a peer.
const service = "links"

// detour opens a connection to a peer that cannot be dialed.
func (t *linkRouter) detour(ctx context.Context, peer string) (net.Conn, string, error) {
	if t.node == nil {
		return nil, "", errors.New("elastic: there is no node yet")
	}
	return t.node.Dial(ctx, peer, service)
}

// outwards reports whether nobody can dial a peer.
func (t *linkRouter) outwards(peer string) bool {
	m, err := t.book.find(peer)
	return err == nil && m.outwards
}

// attach lets links go beyond what TCP can do alone.
func (t *linkRouter) attach(n network, rtc ring.Transport) error {
	ln, err := n.Listen(service)
	if err != nil {
		return err
	}
	t.node, t.rtc = n, rtc
	t.tcp.Serve(ln)
	return nil
}

// forPeers returns the transport for a ring of these peers: if all share this
// host's memory, that alone, because its frames may be larger.
func (t *linkRouter) forPeers(peers map[string]meta, own meta) ring.Transport {
	for _, m := range peers {
		if !own.sharesWith(m) {
			return t
		}
	}
	return t.shm
}

// shares reports whether the two ends of a link share memory.
func (t *linkRouter) shares(e ring.Edge) bool { return t.shm != nil && t.book.sameHost(e.Self, e.Peer) }

func (t *linkRouter) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	if t.shares(e) {
		return t.noted(e, true)(t.shm.Dial(ctx, e))
	}
	if t.rtc != nil && t.routeHistory.works(e.Peer) {
		quick, cancel := context.WithTimeout(ctx, openTime)
		l, err := t.rtc.Dial(quick, e)
		cancel()
		if err == nil || ctx.Err() != nil {
			return t.noted(e, true)(l, err)
		}
		t.routeHistory.lost(e.Peer, err)
	}
	return t.noted(e, true)(t.tcp.Dial(ctx, e))
}

func (t *linkRouter) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	switch {
	case t.shares(e):
		return t.noted(e, false)(t.shm.Accept(ctx, e))
	case t.rtc == nil:
		return t.noted(e, false)(t.tcp.Accept(ctx, e))
	}
	return t.noted(e, false)(ring.FirstOf(ctx, e, t.tcp.Accept, t.rtc.Accept))
}

// noted returns what remembers the way of a link, if it has opened.
func (t *linkRouter) noted(e ring.Edge, dialed bool) func(ring.Link, error) (ring.Link, error) {
	return func(l ring.Link, err error) (ring.Link, error) {
		if err != nil {
			return nil, t.explained(e, dialed, err)
		}
		t.routeHistory.note(e, dialed, l)
		return l, nil
	}
}

// Bury implements deathListener.
func (t *linkRouter) Bury(peer string) {
	if u, ok := t.rtc.(deathListener); ok {
		u.Bury(peer)
	}
}

// Limits are those of TCP, so that all peers of a ring have the same, whatever
// their links are. Shared memory takes frames of any size.
func (t *linkRouter) Limits() ring.Limits { return t.tcp.Limits() }

func (t *linkRouter) Close() error {
	var err error
	if t.shm != nil {
		err = t.shm.Close()
	}
	if t.rtc != nil {
		err = errors.Join(err, t.rtc.Close())
	}
	return errors.Join(err, t.tcp.Close())
}

// An addressBook knows where the peers of the newest view are.
type addressBook struct {
	mu    sync.Mutex // guards peers
	peers map[string]meta
}

// replace takes the peers of another view, and returns those before.
func (b *addressBook) replace(peers map[string]meta) (was map[string]meta) {
	b.mu.Lock()
	defer b.mu.Unlock()
	was, b.peers = b.peers, peers
	return was
}

func (b *addressBook) find(peer string) (meta, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	m, ok := b.peers[peer]
	if !ok {
		return meta{}, fmt.Errorf("elastic: %s is not in the view", peer)
	}
	return m, nil
}

func (b *addressBook) tcp(peer string) ([]string, error) {
	m, err := b.find(peer)
	return m.TCP, err
}

func (b *addressBook) shm(peer string) (string, error) {
	m, err := b.find(peer)
	return m.SHM, err
}

// sameHost reports whether two peers can share memory.
func (b *addressBook) sameHost(p, q string) bool {
	m, err := b.find(p)
	n, err2 := b.find(q)
	return err == nil && err2 == nil && m.sharesWith(n)
}

// sharesWith reports whether two peers can share memory.
func (m meta) sharesWith(n meta) bool {
	return m.SHM != "" && n.SHM != "" && m.Host != "" && m.Host == n.Host && m.Place == n.Place
}

// between names the way between two peers.
func (m meta) between(n meta) string {
	switch {
	case m.Transport != "auto":
		return m.Transport
	case m.sharesWith(n):
		return "shm"
	default:
		return "tcp"
	}
}

// Routes says how this peer reaches the next one in a view, and the one before reaches it.
func (s *Session) Routes(v membership.View) []Route {
	size, rank := len(v.Peers), v.Rank(s.Node.ID())
	if size < 2 || rank < 0 {
		return nil
	}
	return []Route{
		s.route(v.Peers[(rank+1)%size].ID, false),
		s.route(v.Peers[(rank+size-1)%size].ID, true),
	}
}

func (s *Session) route(peer string, from bool) Route {
	if t, ok := s.Transport.(*linkRouter); ok {
		if r, ok := t.routeHistory.find(peer, from); ok {
			return r
		}
	}
	own, _ := s.book.find(s.Node.ID())
	other, _ := s.book.find(peer)
	r := Route{Peer: peer, From: from, By: own.between(other), Why: "as -transport says"}
	if own.Transport == "auto" {
		r.Why = "on one host"
	}
	return r
}

// logLinks logs how this peer reaches its neighbours in the view.
func (s *Session) logLinks(v membership.View) {
	routes := s.Routes(v)
	if len(routes) == 0 {
		return
	}
	next, previous := routes[0], routes[1]
	s.logger.Info("links", zap.Uint64("epoch", v.Epoch),
		zap.String("next", next.Peer), zap.String("by", next.By), zap.String("why", next.Why),
		zap.String("previous", previous.Peer), zap.String("from it by", previous.By), zap.String("for", previous.Why))
}

// place names the host that this peer is on, for those who ask which peers are on
// the same one: between them vectors travel through memory, and beyond it as
// little as can be. Config.Host, if it is set, stands for what the kernel says, so
// that one machine can be several hosts.
func (c Config) place() string {
	name, _ := os.Hostname()
	return cmp.Or(c.Host, shm.Identity(), name, c.Membership.ID) // the last is a host of its own
}

// Near makes views keep the peers of a host together, so that a ring leaves each
// host once.
func Near(raw []byte) string {
	var m meta
	if json.Unmarshal(raw, &m) != nil {
		return ""
	}
	return m.Place
}

// Hosts returns the place of each peer of a view, by rank.
func (s *Session) Hosts(v membership.View) []string {
	hosts := make([]string, len(v.Peers))
	for rank, p := range v.Peers {
		m, _ := s.book.find(p.ID) // whoever is not in the book has no place
		hosts[rank] = m.Place
	}
	return hosts
}

// RouteKey says how the neighbours in a view reach each other, on how many hosts they are, and
// how often links may have found better ways.
func (s *Session) RouteKey(v membership.View) string {
	var all []string
	for i, p := range v.Peers {
		m, err := s.book.find(p.ID)
		n, err2 := s.book.find(v.Peers[(i+1)%len(v.Peers)].ID)
		if err == nil && err2 == nil {
			all = append(all, m.between(n))
		}
	}
	slices.Sort(all)
	hosts := s.Hosts(v)
	slices.Sort(hosts)
	return fmt.Sprint(slices.Compact(all), len(slices.Compact(hosts)), s.search.views)
}

// Auditor returns the first peer of a view that has this Config.Audit.
func Auditor(v membership.View, name string) (id string) {
	for _, p := range v.Peers {
		var m meta
		if json.Unmarshal(p.Meta, &m) == nil && m.Audit == name {
			return p.ID
		}
	}
	return ""
}

package session

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/rtc"
	"github.com/ringrun/ringrun/ring/shm"
	"github.com/ringrun/ringrun/ring/tcp"
)

// A linkRouter is the transport "auto": it opens each link of a ring by the best route between the two peers.
// Both know from the view (the list of peers, with their metadata) whether they share memory. Between hosts
// the dialing peer chooses, and the other accepts any route: TCP, dialed by either peer; or a stream of the
// membership node, through a tunnel (tunnel.go) or relayed by a third peer.
//
// A direct connection gets a head start over the node's stream (see ring/tcp/path.go), and the node prefers a
// tunnel to a relay. A stream counts as leaving the host, so its TLS runs from end to end and a relay cannot read
// it, whatever Config.TLS says.
type linkRouter struct {
	self         string
	shm          *shm.Transport // nil where there is no shared memory
	tcp          *tcp.Transport
	rtc          ring.Transport // opens tunnels; nil until there is a node
	prefersRTC   bool           // the transport is "rtc"
	servers      []rtc.Server   // of STUN and TURN
	node         network
	book         *addressBook
	routeHistory routeHistory
	logger       *zap.Logger
}

// A network is the part of membership.Node that connects to a peer through the node's own connections.
type network interface {
	Dial(ctx context.Context, peer, service string) (c net.Conn, via string, err error)
	Listen(service string) (net.Listener, error)
	UseTunnels(open func(ctx context.Context, peer string, dial bool) (io.ReadWriteCloser, error))
	Tunnel(peer string) (works bool, err error)
}

// service is the name under which a node accepts the connections of detour.
const service = "links"

// detour opens a connection through the membership node, to a peer that cannot be dialed directly.
func (t *linkRouter) detour(ctx context.Context, peer string) (net.Conn, string, error) {
	if t.node == nil {
		return nil, "", errors.New("elastic: this peer has not started its membership node yet")
	}
	return t.node.Dial(ctx, peer, service)
}

// outwards reports whether nobody can dial a peer.
func (t *linkRouter) outwards(peer string) bool {
	m, err := t.book.find(peer)
	return err == nil && m.outwards
}

// attach adds the routes that need the membership node: relays and tunnels.
func (t *linkRouter) attach(n network, rtc ring.Transport) error {
	ln, err := n.Listen(service)
	if err != nil {
		return err
	}
	t.node, t.rtc = n, rtc
	t.tcp.Serve(ln)
	if rtc != nil {
		n.UseTunnels(t.openTunnel)
	}
	return nil
}

// forPeers returns the transport for a ring of these peers. If all share memory it is shm alone, whose frames
// are larger. The transport "rtc" has a WebRTC connection for each link, unless no peer can be dialed: then
// none may serve as a STUN server, and the tunnels are the only way.
func (t *linkRouter) forPeers(peers map[string]meta, own meta) ring.Transport {
	if t.prefersRTC && t.rtc != nil && !t.book.allOutwards() {
		return t.rtc
	}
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
	return t.noted(e, true)(t.tcp.Dial(ctx, e))
}

func (t *linkRouter) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	if t.shares(e) {
		return t.noted(e, false)(t.shm.Accept(ctx, e))
	}
	return t.noted(e, false)(t.tcp.Accept(ctx, e))
}

// noted returns a function that records the route of a link that has opened, or explains its error.
func (t *linkRouter) noted(e ring.Edge, dialed bool) func(ring.Link, error) (ring.Link, error) {
	return func(l ring.Link, err error) (ring.Link, error) {
		if err != nil {
			return nil, t.explained(e, dialed, err)
		}
		t.routeHistory.note(e, dialed, l)
		return l, nil
	}
}

// Bury ends the WebRTC links to a dead peer. The kernel resets the TCP connections of a killed process, but
// not these, so the ring would wait for Config.Silence.
func (t *linkRouter) Bury(peer string) {
	if u, ok := t.rtc.(interface{ Bury(peer string) }); ok {
		u.Bury(peer)
	}
}

// Limits returns the limits of TCP, so that all peers of a ring have the same, whatever their routes. Shared
// memory accepts frames of any size.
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

// An addressBook holds the metadata of the peers of the newest view.
type addressBook struct {
	mu    sync.Mutex // guards peers
	peers map[string]meta
}

// replace sets the peers of a new view, and returns the previous ones.
func (b *addressBook) replace(peers map[string]meta) (was map[string]meta) {
	b.mu.Lock()
	defer b.mu.Unlock()
	was, b.peers = b.peers, peers
	return was
}

// all returns the peers. The map is never changed.
func (b *addressBook) all() map[string]meta {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.peers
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

// allOutwards reports whether no peer can be dialed.
func (b *addressBook) allOutwards() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range b.peers {
		if !m.outwards {
			return false
		}
	}
	return len(b.peers) > 0
}

func (b *addressBook) tcp(peer string) ([]string, error) {
	m, err := b.find(peer)
	return m.TCP, err
}

func (b *addressBook) shm(peer string) (string, error) {
	m, err := b.find(peer)
	return m.SHM, err
}

// verify returns an error unless a certificate of the run is that of a peer. Whoever has the secret can certify a key
// for any ID, so the key must also be the one in the view. A peer that has just left the view has only its ID.
func (b *addressBook) verify(peer string, c *x509.Certificate) error {
	if m, err := b.find(peer); c.Subject.CommonName != peer || err == nil && m.Key != fingerprint(c) {
		return fmt.Errorf("elastic: the other end of the link to %s has the key of another peer (%q): something on the network path poses as that peer", peer, c.Subject.CommonName)
	}
	return nil
}

func fingerprint(c *x509.Certificate) string {
	sum := sha256.Sum256(c.RawSubjectPublicKeyInfo)
	return base64.RawStdEncoding.EncodeToString(sum[:15])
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

// transportTo returns the name of the transport between two peers, as far as their metadata determines it.
func (m meta) transportTo(n meta) string {
	switch {
	case m.Transport != "auto":
		return m.Transport
	case m.sharesWith(n):
		return "shm"
	default:
		return "tcp"
	}
}

// Routes returns the routes of this peer's links to the next peer of a view and from the previous one.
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
	if t, ok := s.Transport.(*linkRouter); ok && (!t.prefersRTC || s.book.allOutwards()) {
		if r, ok := t.routeHistory.find(peer, from); ok {
			return r
		}
	}
	own, _ := s.book.find(s.Node.ID())
	other, _ := s.book.find(peer)
	r := Route{Peer: peer, From: from, By: own.transportTo(other), Why: "as -transport says"}
	if own.Transport == "auto" {
		r.Why = "on one host"
	}
	return r
}

// Lanes returns the peers to which this one sends over several TCP connections, with their number.
func (s *Session) Lanes() map[string]int {
	switch t := s.Transport.(type) {
	case *linkRouter:
		return t.tcp.Connections()
	case *tcp.Transport:
		return t.Connections()
	}
	return nil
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

// place names this peer's host. Peers of one host reduce among themselves first. Config.Host overrides what
// the kernel says, so that one machine can act as several hosts. A guest's peers share no host, and so no memory,
// with those of others.
func (c Config) place() string {
	name, _ := os.Hostname()
	host := cmp.Or(c.Host, shm.Identity(), name, c.Membership.ID) // with the ID, the peer counts as a host of its own
	return membership.CredentialOf(c.Membership.Secret).ID(host)
}

// Near returns the host in a peer's Meta. Views keep the peers of a host together, so that a ring leaves each
// host once.
func Near(raw []byte) string {
	var m meta
	if json.Unmarshal(raw, &m) != nil {
		return ""
	}
	return m.Place
}

// Hosts returns the host of each rank.
func (s *Session) Hosts(v membership.View) []string {
	hosts := make([]string, len(v.Peers))
	for rank, p := range v.Peers {
		m, _ := s.book.find(p.ID) // an unknown peer has no host
		hosts[rank] = m.Place
	}
	return hosts
}

// RouteKey returns the cache key for the measured costs of collectives. It changes with the kinds of links in
// the ring, with the number of hosts, and when a route may have improved.
func (s *Session) RouteKey(v membership.View) string {
	var all []string
	for i, p := range v.Peers {
		m, err := s.book.find(p.ID)
		n, err2 := s.book.find(v.Peers[(i+1)%len(v.Peers)].ID)
		if err == nil && err2 == nil {
			all = append(all, m.transportTo(n))
		}
	}
	slices.Sort(all)
	hosts := s.Hosts(v)
	slices.Sort(hosts)
	return fmt.Sprint(slices.Compact(all), len(slices.Compact(hosts)), s.search.views)
}

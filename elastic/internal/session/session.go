// Package session connects a peer to its group. A Session is the peer under one ID: its membership node, which
// agrees on views (lists of peers) by gossip, and the transport that carries its ring links. Package elastic
// calls Join once per ID, and Learn and RingOpened for each view. No other package chooses among transports.
package session

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/rtc"
	"github.com/ringrun/ringrun/ring/shm"
	"github.com/ringrun/ringrun/ring/slow"
)

// A Config specifies how a peer joins. Most fields are those of elastic.Config.
type Config struct {
	Membership membership.Config
	Transport  string
	Codec      string
	TLS        string
	Lanes      int
	Order      string
	Host       string
	Logger     *zap.Logger
	Servers    []rtc.Server                                           // STUN and TURN servers; see ParseServers
	Line       slow.Line                                              // emulated slow link; zero: none
	Wrap       func(self string, links ring.Transport) ring.Transport // wraps the transport, for tests; may be nil
}

// A Session is this peer under one ID. A peer that was excluded starts a new one.
type Session struct {
	Node       *membership.Node
	Transport  ring.Transport
	Links      ring.Transport // Transport, for the ring of the newest view
	host       string         // Config.Host
	order      string         // Config.Order
	book       *addressBook
	logger     *zap.Logger
	line       slow.Line
	wrap       func(string, ring.Transport) ring.Transport
	departures departures

	opening  atomic.Pointer[Opening] // of the newest view; nil: there is none yet
	search   routeSearch
	previous *sync.WaitGroup // closes the session before this one; nil: there was none
}

// meta is the metadata that a peer publishes in the view: its addresses and options.
type meta struct {
	Transport string   `json:"transport"`
	Codec     string   `json:"codec"`
	TCP       []string `json:"tcp,omitempty"`
	SHM       string   `json:"shm,omitempty"`
	Host      string   `json:"host,omitempty"` // shm.Identity, if it has an address there
	Order     string   `json:"order"`          // Config.Order
	TLS       string   `json:"tls"`            // Config.TLS
	Key       string   `json:"key,omitempty"`  // the fingerprint of its key for TLS
	Place     string   `json:"place"`          // its host, whether it shares memory or not

	// From the view.
	id       string
	outwards bool // it can only dial outwards, as behind a NAT
}

// name returns the ID of the peer, with its host's address if it has one.
func (m meta) name() string {
	if len(m.TCP) == 0 {
		return m.id
	}
	return fmt.Sprintf("%s (%s)", m.id, hostOf(m.TCP[0]))
}

// Join starts a session. Sockets listen before the node starts, because their
// addresses are sent in the node's request to join.
func Join(ctx context.Context, cfg Config, arena *shm.Arena) (*Session, error) {
	s := &Session{host: cfg.Host, order: cfg.Order, book: &addressBook{}, logger: cfg.Logger, line: cfg.Line, wrap: cfg.Wrap}
	m := meta{Transport: cfg.Transport, Codec: cfg.Codec, Order: cfg.Order, TLS: cfg.TLS, Place: cfg.place()}
	var err error
	if s.Transport, err = kindOf(cfg.Transport).listen(cfg, s.book, &m, arena); err != nil {
		return nil, err
	}
	if cfg.Membership.Meta, err = json.Marshal(m); err != nil {
		return nil, err
	}
	cfg.Membership.Near, cfg.Membership.Rings = Near, true
	cfg.Membership.Unreached = s.unreached
	s.departures.tell, s.departures.moved = cfg.Membership.Notice, make(chan string, 1)
	cfg.Membership.Notice = s.departures.noticed
	if s.Node, err = membership.Start(ctx, cfg.Membership); err != nil {
		s.Transport.Close()
		return nil, err
	}
	if connect := kindOf(cfg.Transport).connect; connect != nil {
		if s.Transport, err = connect(cfg, s.Node, s.Transport); err != nil {
			s.Node.Close()
			return nil, err
		}
	}
	if t, ok := s.Transport.(*linkRouter); ok {
		s.departures.links.Store(t)
	}
	return s, nil
}

// Close ends the node and all links.
func (s *Session) Close() {
	s.search.end()
	s.Node.Close() // first, so that the transport delivers the last bytes of its tunnels
	s.Transport.Close()
	if s.previous != nil {
		s.previous.Wait()
	}
}

// Learn reads the addresses and options of a view's peers. It fails if this peer cannot talk to the oldest
// one, of the owner's if there are any. No ring opens with a guest that says nonsense, and the present one goes on.
func (s *Session) Learn(v membership.View) error {
	peers := make(map[string]meta, len(v.Peers))
	for _, p := range v.Peers {
		var m meta
		if err := json.Unmarshal(p.Meta, &m); err != nil && membership.GuestOf(p.ID) == "" {
			return fmt.Errorf("elastic: cannot parse the metadata of peer %s: %w", p.ID, err)
		}
		m.id, m.outwards = p.ID, p.Outwards()
		peers[p.ID] = m
	}
	first, own := v.Peers[FirstOwner(v)].ID, peers[s.Node.ID()]
	switch group := peers[first]; {
	case own.Transport != group.Transport:
		return fmt.Errorf("elastic: %s uses transport %s, but this peer (%s) uses %s", first, group.Transport, s.Node.ID(), own.Transport)
	case own.Codec != group.Codec:
		return fmt.Errorf("elastic: %s uses codec %s, but this peer (%s) uses %s", first, group.Codec, s.Node.ID(), own.Codec)
	case own.Order != group.Order:
		return fmt.Errorf("elastic: %s orders the ring by %s, but this peer (%s) by %s", first, group.Order, s.Node.ID(), own.Order)
	case own.TLS != group.TLS:
		return fmt.Errorf("elastic: %s is started with TLS %s, but this peer (%s) with %s", first, group.TLS, s.Node.ID(), own.TLS)
	case kindOf(own.Transport).oneHost && membership.GuestOf(first) != membership.GuestOf(own.id):
		return fmt.Errorf("elastic: the run has transport %s, but a guest shares no memory with other peers: use transport auto, or a ticket made with -owner", own.Transport)
	case kindOf(own.Transport).oneHost && !own.sharesWith(group):
		return fmt.Errorf("elastic: %s is on %q, but this peer (%s) on %q: transport %s does not reach other hosts; use transport auto", first, group.Host, s.Node.ID(), own.Host, own.Transport)
	}
	s.search.end()
	s.search.countView(s.book.replace(peers), peers)
	s.Links = s.Transport
	if t, ok := s.Transport.(*linkRouter); ok {
		t.routeHistory.keep(peers)
		s.Links = t.forPeers(peers, own)
	}
	if s.line != (slow.Line{}) {
		s.Links = slow.Over(s.Links, s.line)
	}
	if s.wrap != nil {
		s.Links = s.wrap(s.Node.ID(), s.Links)
	}
	return nil
}

// FirstOwner returns the lowest rank among the owner's peers, or 0 if the view has only guests.
func FirstOwner(v membership.View) int {
	return max(0, slices.IndexFunc(v.Peers, func(p membership.Peer) bool { return membership.GuestOf(p.ID) == "" }))
}

// RingOpened is called when the ring of the last learned view is open. In the background this peer then waits
// for tunnels where its links are relayed, and asks for the next view when one works. If again is set, it asks
// for the next view in any case, after all peers have had time for that.
func (s *Session) RingOpened(v membership.View, again bool) {
	s.logLinks(v)
	if order := bySite(v); order != nil && !s.Measures(v) {
		s.Node.Prefer(order)
	}
	t, ok := s.Transport.(*linkRouter)
	looks := ok && t.rtc != nil && len(t.routeHistory.relayed()) > 0
	if !looks && !again {
		return
	}
	s.search.begin(func(ctx context.Context) {
		renew := func() { s.Node.Renew(v.Epoch) }
		if again {
			defer time.AfterFunc(measureAfter, renew).Stop()
		}
		if !looks {
			<-ctx.Done()
			return
		}
		t.improve(ctx, renew)
	})
}

// departures records which peers leave on request and whether this one has moved, and tells the transport which
// are dead.
type departures struct {
	tell func(membership.Notice) // the configured Notice; may be nil

	links atomic.Pointer[linkRouter] // nil with another transport, or until it is open

	moved   chan string   // see Session.Moved; it holds the newest
	movedIn atomic.Uint64 // the view in which this peer has moved; 0: it has not

	mu     sync.Mutex // guards leaves
	leaves []string   // peers that have asked to leave
}

func (p *departures) noticed(n membership.Notice) {
	if p.tell != nil {
		p.tell(n)
	}
	switch n.What {
	case membership.Proven:
		if t := p.links.Load(); t != nil {
			t.Bury(n.Peer)
		}
	case membership.Moved:
		p.movedIn.CompareAndSwap(0, max(n.Epoch, 1))
		select {
		case <-p.moved:
		default:
		}
		p.moved <- n.Addr
	case membership.Leaving:
		p.mu.Lock()
		defer p.mu.Unlock()
		p.leaves = append(p.leaves, n.Peer)
	}
}

// Left returns the peers of one view that are not in the next because they asked to leave.
func (s *Session) Left(was, is membership.View) (ids []string) {
	s.departures.mu.Lock()
	defer s.departures.mu.Unlock()
	for _, p := range was.Peers {
		if slices.Contains(s.departures.leaves, p.ID) && is.Rank(p.ID) < 0 {
			ids = append(ids, p.ID)
		}
	}
	return ids
}

// The peers of a site, a home or an office, share one uplink, so they reduce among themselves first. A peer's
// site follows from the address at which others see it.

// farAway is the round-trip time above which sites count as far apart.
const farAway = 10 * time.Millisecond

// Spread reports whether the peers of a view may be at several sites. All peers get the same answer.
func Spread(v membership.View) bool {
	sites := map[string]bool{}
	for _, p := range v.Peers {
		if p.Outwards() {
			return true
		}
		at, _ := netip.ParseAddrPort(p.Addr)
		sites[siteOf(at.Addr())] = true
	}
	return len(sites) > 1
}

// Measures reports whether the hosts of a view are ordered by measuring their links, and not by site. All
// peers answer alike.
func (s *Session) Measures(v membership.View) bool {
	hosts := slices.Compact(slices.Sorted(slices.Values(s.Hosts(v))))
	return s.order == "measured" && !s.Links.Limits().SlowToOpen && len(hosts) > 2
}

// Site encodes this peer's site, and whether a neighbour is far away, for Sites.
func (s *Session) Site() []byte {
	t, ok := s.Transport.(*linkRouter)
	seen, _ := s.Node.Observed()
	site := cmp.Or(s.host, siteOf(seen.Addr())) // a configured host name overrides the address
	if !ok || site == "" {
		return nil
	}
	far := byte('n')
	if t.routeHistory.longestRTT() > farAway {
		far = 'f'
	}
	return append([]byte{far}, site...)
}

// Sites decodes the results of Site from all peers. It returns nil if there is only one site, if the sites are
// near each other, or if one is unknown.
func Sites(told [][]byte) (sites []string) {
	far := false
	for _, b := range told {
		if len(b) < 2 {
			return nil
		}
		far = far || b[0] == 'f'
		sites = append(sites, string(b[1:]))
	}
	if !far || len(slices.Compact(slices.Sorted(slices.Values(sites)))) < 2 {
		return nil
	}
	return sites
}

// bySite returns the peers of a view ordered by site, so that a ring leaves each site once, or nil if they are
// in such an order already.
func bySite(v membership.View) (ids []string) {
	var at []string // the site of each group of peers
	var groups [][]string
	last, apart := "", false
	sites := sitesOf(v)
	for rank, p := range v.Peers {
		site := sites[rank]
		i := slices.Index(at, site)
		if site == "" || i < 0 {
			i, at, groups = len(at), append(at, site), append(groups, nil)
		} else if site != last {
			apart = true
		}
		last = site
		groups[i] = append(groups[i], p.ID)
	}
	if !apart {
		return nil
	}
	return slices.Concat(groups...)
}

// sitesOf returns the site of each rank; "" is a site of its own. Many homes have the same private addresses, so a peer that
// cannot be dialed has a site only if it shares that with a peer that can.
func sitesOf(v membership.View) []string {
	sites := make([]string, len(v.Peers))
	dialable := map[string]bool{}
	for rank, p := range v.Peers {
		if addr, _ := netip.ParseAddrPort(p.Addr); !p.Outwards() {
			sites[rank] = siteOf(addr.Addr())
			dialable[sites[rank]] = true
		}
	}

	for rank, p := range v.Peers {
		var m meta
		if !p.Outwards() || json.Unmarshal(p.Meta, &m) != nil || len(m.TCP) == 0 {
			continue
		}
		if addr, _ := netip.ParseAddrPort(m.TCP[0]); dialable[siteOf(addr.Addr())] {
			sites[rank] = siteOf(addr.Addr())
		}
	}
	return sites
}

// siteOf returns the /24 or /48 prefix of an address, which identifies its site; "": unknown.
func siteOf(a netip.Addr) string {
	bits := 24
	if a = a.Unmap(); a.Is6() {
		bits = 48
	}
	p, err := a.Prefix(bits)
	if err != nil || !a.IsValid() || a.IsUnspecified() {
		return ""
	}
	return p.String()
}

// Package session is a peer under one ID: its node in the gossip group, and its end of all
// links. It is the one place that knows which transports there are.
package session

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/rtc"
	"github.com/ringrun/ringrun/ring/shm"
	"github.com/ringrun/ringrun/ring/slow"
	"go.uber.org/zap"
)

// A Config says how a peer joins. But for Logger and Wrap the fields are those of
// elastic.Config.
type Config struct {
	Membership membership.Config
	Transport  string
	Codec      string
	TLS        string
	Order      string
	Audit      string
	Host       string
	Logger     *zap.Logger
	Servers    []rtc.Server                                           // that help WebRTC; see ParseServers
	Line       slow.Line                                              // what links are like; zero: as they are
	Wrap       func(self string, links ring.Transport) ring.Transport // what lies between peers; may be nil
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

	search routeSearch
}

// meta is what a peer tells the others about itself in the view.
type meta struct {
	Transport string   `json:"transport"`
	Codec     string   `json:"codec"`
	TCP       []string `json:"tcp,omitempty"`
	SHM       string   `json:"shm,omitempty"`
	Audit     string   `json:"audit,omitempty"` // Config.Audit
	Host      string   `json:"host,omitempty"`  // shm.Identity, if it has an address there
	Order     string   `json:"order"`           // Config.Order
	TLS       string   `json:"tls"`             // Config.TLS
	Place     string   `json:"place"`           // which host it is on, whether it shares memory or not

	// From the view.
	id       string
	outwards bool // nobody can dial it
}

// Join starts a session. Sockets listen before the node starts, because their
// addresses travel with the node's request to join.
func Join(ctx context.Context, cfg Config, arena *shm.Arena) (*Session, error) {
	s := &Session{host: cfg.Host, order: cfg.Order, book: &addressBook{}, logger: cfg.Logger, line: cfg.Line, wrap: cfg.Wrap}
	m := meta{Transport: cfg.Transport, Codec: cfg.Codec, Audit: cfg.Audit, Order: cfg.Order, TLS: cfg.TLS, Place: cfg.place()}
	var err error
	if listen := kindOf(cfg.Transport).listen; listen != nil {
		if s.Transport, err = listen(cfg, s.book, &m, arena); err != nil {
			return nil, err
		}
	}
	if cfg.Membership.Meta, err = json.Marshal(m); err != nil {
		return nil, err
	}
	cfg.Membership.Near, cfg.Membership.Rings = Near, true
	s.departures.tell = cfg.Membership.Notice
	cfg.Membership.Notice = s.departures.noticed
	if s.Node, err = membership.Start(ctx, cfg.Membership); err != nil {
		if s.Transport != nil {
			s.Transport.Close()
		}
		return nil, err
	}
	if connect := kindOf(cfg.Transport).connect; connect != nil {
		if s.Transport, err = connect(cfg, s.Node, s.Transport); err != nil {
			s.Node.Close()
			return nil, err
		}
	}
	if t, ok := s.Transport.(deathListener); ok {
		s.departures.links.Store(&t)
	}
	return s, nil
}

// Close ends the node and all links.
func (s *Session) Close() {
	s.search.end()
	s.Transport.Close()
	s.Node.Close()
}

// Learn takes up what the peers of a view say about themselves. It fails if this peer cannot talk to
// the group, that is to the peer that is in it longest.
func (s *Session) Learn(v membership.View) error {
	peers := make(map[string]meta, len(v.Peers))
	for _, p := range v.Peers {
		var m meta
		if err := json.Unmarshal(p.Meta, &m); err != nil {
			return fmt.Errorf("elastic: what %s says about itself: %w", p.ID, err)
		}
		m.id, m.outwards = p.ID, p.Outwards()
		peers[p.ID] = m
	}
	group, own := peers[v.Peers[0].ID], peers[s.Node.ID()]
	switch first := v.Peers[0].ID; {
	case own.Transport != group.Transport:
		return fmt.Errorf("elastic: %s uses transport %s, but this peer (%s) uses %s", first, group.Transport, s.Node.ID(), own.Transport)
	case own.Codec != group.Codec:
		return fmt.Errorf("elastic: %s uses codec %s, but this peer (%s) uses %s", first, group.Codec, s.Node.ID(), own.Codec)
	case own.Order != group.Order:
		return fmt.Errorf("elastic: %s orders the ring by %s, but this peer (%s) by %s", first, group.Order, s.Node.ID(), own.Order)
	case own.TLS != group.TLS:
		return fmt.Errorf("elastic: %s is started with TLS %s, but this peer (%s) with %s", first, group.TLS, s.Node.ID(), own.TLS)
	case kindOf(own.Transport).oneHost && !own.sharesWith(group):
		return fmt.Errorf("elastic: %s is on %q, but this peer (%s) on %q: transport %s does not reach so far, auto does", first, group.Host, s.Node.ID(), own.Host, own.Transport)
	}
	s.search.end()
	s.search.follow(s.book.replace(peers), peers)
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

// RingOpened says that the ring of the view that was learned last has opened. While it works
// this peer looks for better ways, and if it finds one asks for the next view. With again
// it asks for that in any case, when all have had the time to look.
func (s *Session) RingOpened(v membership.View, again bool) {
	s.logLinks(v)
	if order := bySite(v); order != nil && !s.Measures(v) {
		s.Node.Prefer(order)
	}
	t, ok := s.Transport.(*linkRouter)
	looks := ok && t.rtc != nil && t.routeHistory.anyRelayed()
	if !looks && !again {
		return
	}
	s.search.begin(func(ctx context.Context) {
		renew := func() { s.Node.Renew(v.Epoch) }
		if again {
			defer time.AfterFunc(trialTime/2, renew).Stop()
		}
		if !looks {
			<-ctx.Done()
			return
		}
		t.improve(ctx, v.Epoch, renew)
	})
}

// Bind returns the address to listen on that keeps the port of a session's node:
// who knows one address of the group can still join through it.
func (s *Session) Bind(was string) string {
	host, port, err := net.SplitHostPort(was)
	if was != "" && (err != nil || port != "0") {
		return was
	}
	if host == "" {
		host = "127.0.0.1"
	}
	if _, port, err = net.SplitHostPort(s.Node.Addr()); err != nil {
		return was
	}
	return net.JoinHostPort(host, port)
}

// departures are how peers go, as the node notices it. It belongs to a session.
type departures struct {
	tell func(membership.Notice) // whoever listened before; nil: nobody

	links atomic.Pointer[deathListener] // nil: there are none yet, or others

	mu     sync.Mutex // guards leaves
	leaves []string   // those who have asked to leave between two steps
}

// A deathListener is a transport that wants to know who is proven dead. The system of a
// killed process resets its TCP connections; nobody does that for WebRTC, and the ring
// would wait for Config.Silence.
type deathListener interface{ Bury(peer string) }

func (p *departures) noticed(n membership.Notice) {
	if p.tell != nil {
		p.tell(n)
	}
	switch n.What {
	case membership.Proven:
		if t := p.links.Load(); t != nil {
			(*t).Bury(n.Peer)
		}
	case membership.Leaving:
		p.mu.Lock()
		defer p.mu.Unlock()
		p.leaves = append(p.leaves, n.Peer)
	}
}

// Left returns who is not in a view any more because it has asked for that.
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

// Peers at one site, a home or an office, share what leads from it to the others. So they
// first reduce among themselves. At which site a peer is follows from the address by which
// others see it.

// farAway is how long it takes from one site to another and back, at least.
const farAway = 10 * time.Millisecond

// Spread reports whether the peers of a view may be at several sites. All peers of it say the
// same.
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

// Measures reports whether the peers of a view stand in the ring as links between their hosts
// were measured. Else those of a site stand together. All peers say the same.
func (s *Session) Measures(v membership.View) bool {
	hosts := slices.Compact(slices.Sorted(slices.Values(s.Hosts(v))))
	return s.order == "measured" && !s.Transport.Limits().SlowToOpen && len(hosts) > 2
}

// Site says at which site this peer is, and whether any neighbour is far: what the peers of a
// view tell each other for Sites.
func (s *Session) Site() []byte {
	t, ok := s.Transport.(*linkRouter)
	seen, _ := s.Node.Observed()
	site := cmp.Or(s.host, siteOf(seen.Addr())) // who names hosts knows better
	if !ok || site == "" {
		return nil
	}
	far := byte('n')
	if t.routeHistory.longest() > farAway {
		far = 'f'
	}
	return append([]byte{far}, site...)
}

// Sites returns the site of each peer, given what all have told, and nil where there is one,
// or several near each other, or one is unknown.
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

// bySite returns the peers of a view with those of a site next to each other, so that a ring
// leaves each site once; nil if they are.
func bySite(v membership.View) (ids []string) {
	var at []string // the site of each group of peers
	var groups [][]string
	last, apart := "", false
	for _, p := range v.Peers {
		addr, _ := netip.ParseAddrPort(p.Addr)
		site := siteOf(addr.Addr())
		if p.Outwards() {
			site = ""
		}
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

// siteOf returns what the addresses of a site have in common; "": unknown.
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

package session

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/rtc"
	"github.com/ringrun/ringrun/ring/shm"
	"github.com/ringrun/ringrun/ring/tcp"
)

// This file is the table of transports (auto, shm, tcp, rtc) and the code that opens each. Join opens a transport
// in two stages: sockets listen before the membership node starts, and what needs the node follows afterwards.

// A transportKind is one value of Config.Transport.
type transportKind struct {
	name string

	// listen opens the transport before the node starts, and notes its address in m. connect opens what needs the
	// node; its result replaces that of listen, which it closes if it fails. connect may be nil.
	listen  func(cfg Config, book *addressBook, m *meta, arena *shm.Arena) (ring.Transport, error)
	connect func(cfg Config, n *membership.Node, t ring.Transport) (ring.Transport, error)

	arena   bool // peers of one host share memory
	oneHost bool // it reaches no other host
}

// transportKinds lists all transports. To add one, write its package (see package ring) and an entry here.
var transportKinds = []transportKind{
	{name: "auto", listen: listenAuto, connect: connectAuto, arena: true},
	{name: "shm", arena: true, oneHost: true, listen: func(cfg Config, book *addressBook, m *meta, arena *shm.Arena) (ring.Transport, error) {
		return listenSHM(cfg, book, m, arena)
	}},
	{name: "tcp", listen: func(cfg Config, book *addressBook, m *meta, _ *shm.Arena) (ring.Transport, error) {
		return listenTCP(cfg, book, m, nil)
	}},
	{name: "rtc", listen: listenRTC, connect: connectAuto},
}

// Transports returns the names that Config.Transport may have.
func Transports() (names []string) {
	for _, c := range transportKinds {
		names = append(names, c.name)
	}
	return names
}

// kindOf returns the transport with this name, or the zero transportKind.
func kindOf(name string) transportKind {
	if i := slices.IndexFunc(transportKinds, func(c transportKind) bool { return c.name == name }); i >= 0 {
		return transportKinds[i]
	}
	return transportKind{}
}

// NewArena returns the memory that this peer shares with others on its host, or nil if there is none. It
// outlives sessions.
func NewArena(transport string, l *zap.Logger) *shm.Arena {
	if !kindOf(transport).arena || shm.Identity() == "" {
		return nil
	}
	a, err := shm.NewArena()
	if err != nil {
		l.Debug("no arena", zap.Error(err))
		return nil
	}
	return a
}

// listenAuto opens shared memory, if there is any, and TCP.
func listenAuto(cfg Config, book *addressBook, m *meta, arena *shm.Arena) (ring.Transport, error) {
	t := &linkRouter{self: cfg.Membership.ID, book: book, logger: cfg.Logger, servers: cfg.Servers}
	var err error
	if t.shm, err = listenSHM(cfg, book, m, arena); err != nil {
		cfg.Logger.Debug("no shared memory", zap.Error(err))
		t.shm = nil
	}
	if t.tcp, err = listenTCP(cfg, book, m, t); err != nil {
		if t.shm != nil {
			t.shm.Close()
		}
		return nil, err
	}
	return t, nil
}

// listenRTC prepares for the links that go through tunnels; see linkRouter.forPeers. Those have the frames of
// package tcp, whose own listener is not needed: it is on loopback, and its address is not published.
func listenRTC(cfg Config, book *addressBook, m *meta, _ *shm.Arena) (_ ring.Transport, err error) {
	t := &linkRouter{self: cfg.Membership.ID, book: book, logger: cfg.Logger, servers: cfg.Servers, prefersRTC: true}
	cfg.Membership.Bind = ""
	if t.tcp, err = listenTCP(cfg, book, m, t); err != nil {
		return nil, err
	}
	m.TCP = nil
	return t, nil
}

// privacy returns what Config.TLS means for this peer. "never" is meant for the owner's own network, which a ticket is
// made to leave.
func (c Config) privacy() tcp.Privacy {
	switch {
	case c.TLS == "always":
		return tcp.Always
	case c.TLS == "never" && !membership.CredentialOf(c.Membership.Secret).Invited:
		return tcp.OnRequest
	}
	return tcp.BetweenHosts
}

// connectAuto adds WebRTC, and relaying by the node for peers that cannot be dialed.
func connectAuto(cfg Config, n *membership.Node, t ring.Transport) (ring.Transport, error) {
	far, err := connectRTC(cfg, n)
	if err == nil {
		err = t.(*linkRouter).attach(n, far)
	}
	if err != nil {
		return nil, errors.Join(err, t.Close())
	}
	return t, nil
}

// listenTCP opens the TCP transport. If around is not nil, links can also be dialed in reverse or relayed.
func listenTCP(cfg Config, book *addressBook, m *meta, around *linkRouter) (*tcp.Transport, error) {
	host, _, err := net.SplitHostPort(cfg.Membership.Bind)
	if err != nil || host == "" {
		host = "127.0.0.1"
	}
	credentials, err := membership.TLS(cfg.Membership.Secret, cfg.Membership.Run, cfg.Membership.ID)
	if err != nil {
		return nil, err
	}
	m.Key = fingerprint(credentials.Certificates[0].Leaf)
	own, shared := membership.LinkKeys(cfg.Membership.Secret, cfg.Membership.Run)
	links := tcp.Config{
		ID:          cfg.Membership.ID,
		Run:         cfg.Membership.Run,
		Secret:      own,
		Bind:        net.JoinHostPort(host, "0"),
		Resolve:     book.tcp,
		TLS:         credentials,
		Privacy:     cfg.privacy(),
		Verify:      book.verify,
		Connections: cfg.Lanes,
		Sockets:     cfg.Membership.Sockets,
		Foreign: func(peer string) []byte {
			if membership.GuestOf(peer) == membership.GuestOf(cfg.Membership.ID) {
				return nil
			}
			return shared
		},
		Refused: func(line string) { cfg.Logger.Warn("links: " + line) },
	}
	if around != nil {
		links.Detour, links.Outwards = around.detour, around.outwards
	}
	t, err := tcp.Listen(links)
	if err == nil {
		m.TCP = addresses(cfg.Membership, t.Addr())
	}
	return t, explainBindError(host, err)
}

func listenSHM(cfg Config, book *addressBook, m *meta, arena *shm.Arena) (*shm.Transport, error) {
	if cfg.Membership.Sockets != nil {
		return nil, errors.New("elastic: a simulated host has no shared memory")
	}

	own, _ := membership.LinkKeys(cfg.Membership.Secret, cfg.Membership.Run)
	t, err := shm.Listen(shm.Config{
		ID:      cfg.Membership.ID,
		Run:     cfg.Membership.Run,
		Secret:  own,
		Resolve: book.shm,
		Refused: func(line string) { cfg.Logger.Warn("links: " + line) },
		Arena:   arena,
	})
	if err != nil {
		return nil, err
	}
	if m.Host = shm.Identity(); m.Host == "" {
		t.Close()
		return nil, errors.New("elastic: cannot determine the identity of this host, which peers need to share memory")
	}
	m.SHM = t.Addr()
	return t, nil
}

// maxAddresses is the maximum number of addresses that a peer publishes.
const maxAddresses = 4

// addresses returns the addresses at which other peers try to reach a listener. For a listener on the wildcard
// address these are the host's global unicast addresses, IPv4 and IPv6.
func addresses(m membership.Config, bound string) (all []string) {
	at, err := netip.ParseAddrPort(bound)
	if m.Advertise != "" || err != nil || !at.Addr().IsUnspecified() {
		return []string{advertised(m, bound)}
	}
	own, _ := net.InterfaceAddrs()
	for _, a := range own {
		p, err := netip.ParsePrefix(a.String())
		if err == nil && p.Addr().IsGlobalUnicast() && len(all) < maxAddresses {
			all = append(all, netip.AddrPortFrom(p.Addr(), at.Port()).String())
		}
	}
	if len(all) == 0 {
		return []string{net.JoinHostPort("127.0.0.1", fmt.Sprint(at.Port()))}
	}
	return all
}

// advertised returns the listener's address, with its host replaced by that of m.Advertise if that is set.
func advertised(m membership.Config, bound string) string {
	if m.Advertise == "" {
		return bound
	}
	_, port, _ := net.SplitHostPort(bound)
	return net.JoinHostPort(hostOf(m.Advertise), port)
}

// connectRTC returns nil on a simulated host, since WebRTC would open sockets of this machine.
func connectRTC(cfg Config, n *membership.Node) (ring.Transport, error) {
	if cfg.Membership.Sockets != nil {
		return nil, nil
	}
	return rtc.New(rtc.Config{
		ID: n.ID(), Signal: signals{n}, Logger: cfg.Logger, Servers: cfg.Servers, Find: n.STUN,
		Local: func() netip.Addr { return n.Bound(context.Background()).Addr() },
	})
}

// signals carries the signalling of WebRTC over the membership node.
type signals struct{ *membership.Node }

func (s signals) Send(ctx context.Context, to string, data []byte) error {
	return s.Signal(ctx, to, data)
}

// explainBindError adds advice to the error of binding an address that this host does not have.
func explainBindError(host string, err error) error {
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		return fmt.Errorf("elastic: %s is not an address of this host: bind one of its addresses (ip addr lists them): %w", host, err)
	}
	return err
}

package relay

import (
	"context"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// A group has peers in memory, who hear at once what one of them tells by gossip.
type group struct {
	*testing.T
	net   memnet.Net
	peers []*peer
	cut   sync.Map // ways from a peer to an address
}

func inMemory(t *testing.T, test func(g *group)) {
	synctest.Test(t, func(t *testing.T) { test(&group{T: t}) })
}

// A peer is a Network with the least of a port, of gossip and of an agreement.
type peer struct {
	*Network
	id     string
	group  *group
	host   *memnet.Host
	socket net.PacketConn
	heard  chan string // packets
	missed chan string // members
	end    func()
}

// start starts a peer that has no gossip yet, at a host with or without a router before it.
func (g *group) start(id, addr, router string, change ...func(*Config)) *peer {
	g.Helper()
	p := &peer{id: id, group: g, host: g.net.Host(addr, router), heard: make(chan string, 100), missed: make(chan string, 1)}
	l, s, err := p.host.Listen(addr + ":7946")
	if err != nil {
		g.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cfg := Config{
		Self: hello.New("run", id, []byte("sixteen bytes or more")), Listens: AddrPort(l.Addr()),
		Logger: zap.NewNop(),
		Reach: func(addr string) bool {
			_, cut := g.cut.Load(id + " to " + addr)
			return !cut
		},
	}
	for _, f := range change {
		f(&cfg)
	}
	p.Network, p.socket = New(ctx, cfg, port{p}), s
	p.Report(agreement{p})
	p.running.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			p.running.Go(func() { port{p}.Serve(c) })
		}
	})
	p.running.Go(func() {
		buf := make([]byte, 1<<16)
		for {
			n, from, err := s.ReadFrom(buf)
			if err != nil {
				return
			}
			if !p.TakeSTUN(buf[:n], AddrPort(from)) {
				p.heard <- string(buf[:n])
			}
		}
	})
	p.end = func() {
		cancel()
		l.Close()
		s.Close()
		p.Wait()
	}
	g.Cleanup(p.end)
	return p
}

// join starts a peer that is in the group, and in its view.
func (g *group) join(id, addr, router string) *peer {
	g.Helper()
	p := g.start(id, addr, router)
	if len(g.peers) > 0 {
		if err := p.Locate(g.Context(), g.peers[0].Addr().String()); err != nil {
			g.Fatal(err)
		}
	}
	g.peers = append(g.peers, p)
	p.Begin(gossip{p})
	v := consensus.View{}
	for _, other := range g.peers {
		gossip{other}.Announce()
		v.Peers = append(v.Peers, consensus.Peer{ID: other.id, Addr: other.Addr().String()})
	}
	for _, other := range g.peers {
		other.Follow(v)
	}
	time.Sleep(2 * maintainInterval) // connections are kept now
	return p
}

// A port is that of a peer. Streams of gossip are echoed.
type port struct{ *peer }

func (p port) Dial(ctx context.Context, addr string) (net.Conn, error) { return p.host.Dial(ctx, addr) }
func (p port) Deliver(b []byte, _ netip.AddrPort)                      { p.heard <- string(b) }
func (p port) Send(b []byte, to netip.AddrPort) error {
	_, err := p.socket.WriteTo(b, net.UDPAddrFromAddrPort(to))
	return err
}

func (p port) Serve(c net.Conn) {
	s := p.NewStream(c)
	defer s.Close()
	switch kind, id, err := p.Self.Accept(c, true); {
	case err != nil:
	case kind == hello.Stream || kind == hello.Hold:
		io.Copy(s, s)
	default:
		p.Network.Serve(kind, s, id)
	}
}

type gossip struct{ *peer }

func (p gossip) Tell(member string, message []byte) {
	for _, other := range p.group.peers {
		if other.Addr().String() == member {
			other.Forward(message)
		}
	}
}

func (p gossip) Announce() {
	for _, other := range p.group.peers {
		if other != p.peer {
			other.Learn(p.id, p.Addr(), p.Meta())
		}
	}
}

type agreement struct{ *peer }

func (p agreement) Awake() bool { return true }
func (p agreement) Died(Deaths) {}

func (p agreement) Missed(id string) {
	select {
	case p.peer.missed <- id:
	default: // it has been said often enough
	}
}

// hears waits for a packet.
func (p *peer) hears(want string) {
	p.group.Helper()
	select {
	case got := <-p.heard:
		if got != want {
			p.group.Errorf("%s hears %q, want %q", p.id, got, want)
		}
	case <-time.After(time.Minute):
		p.group.Errorf("%s does not hear %q", p.id, want)
	}
}

// One peer can be dialed, and two are behind routers. Packets and streams reach each from each.
func TestEachReachesEach(t *testing.T) {
	inMemory(t, func(g *group) {
		g.join("a", "203.0.113.1", "")
		g.join("b", "192.168.1.2", "203.0.113.11")
		g.join("c", "192.168.1.2", "203.0.113.12")
		for _, from := range g.peers {
			for _, to := range g.peers {
				if from == to {
					continue
				}
				if err := from.Send([]byte(from.id+" to "+to.id), to.Addr()); err != nil {
					g.Error(err)
				}
				to.hears(from.id + " to " + to.id)
				s, w, err := from.Dial(g.Context(), to.Addr().String(), hello.Stream)
				if err != nil {
					g.Fatalf("%s to %s: %v", from.id, to.id, err)
				}
				via, back := s.Way()
				if want := map[bool]string{true: "a"}[from.id != "a" && to.id != "a"]; w.ID != to.id || via != want || back != (from.id == "a") {
					g.Errorf("%s reaches %s via %q, called back %v; want %s via %q", from.id, w.ID, via, back, to.id, want)
				}
				s.Close()
			}
		}
	})
}

// Two peers that cannot be dialed name each other as their only relays. A packet for one is dropped, not
// passed from one to the other.
func TestRelaysInACircle(t *testing.T) {
	inMemory(t, func(g *group) {
		a := g.join("a", "203.0.113.1", "")
		b, c := netip.AddrPortFrom(VirtualAddr("b"), 1), netip.MustParseAddrPort("192.168.1.2:1")
		a.Learn("b", b, meta{Through: []string{"c"}}.encode())
		a.Learn("c", c, meta{Through: []string{"b"}}.encode())
		a.Begin(noGossip{gossip{a}})
		a.Send([]byte("hello"), b)
		a.Send([]byte("hello"), c)
	})
}

type noGossip struct{ gossip }

func (p noGossip) Tell(member string, _ []byte) {
	p.group.Errorf("%s is told, who needs a relay itself", member)
}

// A connection that works is kept, however long nobody needs it.
func TestKeepsWhatWorks(t *testing.T) {
	inMemory(t, func(g *group) {
		g.join("a", "203.0.113.1", "")
		b := g.join("b", "192.168.1.2", "203.0.113.11")
		c := b.pool.get("a")
		if time.Sleep(time.Hour); c == nil || b.pool.get("a") != c {
			g.Errorf("b had connection %p, and has %p", c, b.pool.get("a"))
		}
	})
}

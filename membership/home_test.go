package membership

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// Peers at home when the one that can be dialed goes and comes back, and hosts that change their address.

// A puncher opens tunnels between nodes, as long as these have a relay: the dialer must reach the other end.
type puncher struct {
	mu      sync.Mutex
	waiting map[[2]string]chan net.Conn
	thaw    chan struct{} // nil: the tunnels carry what is written
}

func (p *puncher) meet(from, to string) chan net.Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waiting == nil {
		p.waiting = make(map[[2]string]chan net.Conn)
	}
	if p.waiting[[2]string{from, to}] == nil {
		p.waiting[[2]string{from, to}] = make(chan net.Conn)
	}
	return p.waiting[[2]string{from, to}]
}

// serve gives a node tunnels, except to some peers.
func (p *puncher) serve(n *Node, not ...string) {
	n.UseTunnels(func(ctx context.Context, peer string, dial bool) (io.ReadWriteCloser, error) {
		if !dial {
			select {
			case c := <-p.meet(peer, n.ID()):
				return p.end(c), nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		if len(not) > 0 && not[0] == peer {
			return nil, errors.New("the NATs do not go together")
		}
		if err := n.Signal(ctx, peer, []byte("offer")); err != nil {
			return nil, err
		}
		here, there := net.Pipe()
		select {
		case p.meet(n.ID(), peer) <- there:
			return p.end(here), nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	})
}

// freeze holds up all tunnels until the function that it returns is called.
func (p *puncher) freeze() (thaw func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	frozen := make(chan struct{})
	p.thaw = frozen
	return func() { close(frozen) }
}

type tunnelEnd struct {
	net.Conn
	puncher *puncher
	closed  context.Context
	close   context.CancelFunc
}

func (p *puncher) end(c net.Conn) tunnelEnd {
	closed, close := context.WithCancel(context.Background())
	return tunnelEnd{c, p, closed, close}
}

func (e tunnelEnd) Write(b []byte) (int, error) {
	e.puncher.mu.Lock()
	thaw := e.puncher.thaw
	e.puncher.mu.Unlock()
	if thaw != nil {
		select {
		case <-thaw:
		case <-e.closed.Done():
		}
	}
	return e.Conn.Write(b)
}

func (e tunnelEnd) Close() error {
	e.close()
	return e.Conn.Close()
}

// homes starts a node in a cloud and some in homes, and waits for their view.
func (w *world) homes(n int) (cloud *Node, homes []*Node) {
	w.Helper()
	cloud = w.public("cloud", "203.0.113.1")
	for i := range n {
		home, _ := w.hidden(string(rune('a'+i)), fmt.Sprint("203.0.113.", 11+i), cloud)
		homes = append(homes, home)
	}
	w.see(n+1, append(homes, cloud)...)
	return cloud, homes
}

func (w *world) tunnelWorks(n *Node, peer string) {
	w.Helper()
	w.until("a tunnel from "+n.ID()+" to "+peer, func() bool { works, _ := n.Tunnel(peer); return works })
}

// find looks for the run at the cloud's address, and starts a node there if it is found.
func (w *world) find(id string, view uint64, dead ...string) *Node {
	w.Helper()
	cfg := Config{ID: id, Bind: "203.0.113.1:7946", Sockets: w.net.Host("203.0.113.1", ""), Reach: w.reach}
	ctx, cancel := context.WithTimeout(w.ctx, 2500*time.Millisecond)
	defer cancel()
	finder := w.config(cfg)
	finder.ID = "finder of " + id
	addr, err := Find(ctx, finder, view, dead)
	if err != nil || addr == "" {
		w.Fatalf("the run is at %q: %v", addr, err)
	}
	cfg.Join = []string{addr}
	return w.start(cfg)
}

// Two homes go on by their tunnel when the cloud has gone, and through an outage of their own. They still call
// at its address minutes later.
//
// Promise: reachability.
func TestTunnelOutlivesRelay(t *testing.T) {
	inMemory(t, func(w *world) {
		w.ctx = w.Context()
		cloud, homes := w.homes(2)
		var p puncher
		p.serve(homes[0])
		p.serve(homes[1])
		w.tunnelWorks(homes[0], "b")
		cloud.Close()
		v := w.see(2, homes...)
		w.all([][2]*Node{{homes[0], homes[1]}, {homes[1], homes[0]}}, homes...)

		thaw := p.freeze()
		time.Sleep(5 * time.Second)
		homes[0].Renew(v.Epoch)
		w.stays(homes[0], v, time.Minute)
		thaw()
		if next, err := homes[1].Next(w.ctx, v.Epoch); err != nil || len(next.Peers) != 2 {
			w.Fatalf("after the outage: %v, %v", next, err)
		}

		time.Sleep(5 * time.Minute)
		w.see(3, w.find("again", 0), homes[0], homes[1])
	})
}

// Two homes have no tunnel to each other, but each has one to a third, which relays for them.
//
// Promise: reachability.
func TestRelayByTunnels(t *testing.T) {
	inMemory(t, func(w *world) {
		cloud, homes := w.homes(3)
		var p puncher
		p.serve(homes[0], "c")
		p.serve(homes[1])
		p.serve(homes[2])
		w.tunnelWorks(homes[0], "b")
		w.tunnelWorks(homes[1], "c")
		w.until("the error of the tunnel", func() bool { _, err := homes[0].Tunnel("c"); return err != nil })
		cloud.Close()
		w.see(3, homes...)
		w.all(nil, homes...)
	})
}

// The last bytes of a stream through a tunnel arrive although its writer ends at once.
func TestTunnelDeliversLastBytes(t *testing.T) {
	inMemory(t, func(w *world) {
		_, homes := w.homes(2)
		var p puncher
		p.serve(homes[0])
		p.serve(homes[1])
		w.tunnelWorks(homes[0], "b")
		l, _ := homes[1].Listen("words")
		out, via, err := homes[0].Dial(w.ctx, "b", "words")
		if err != nil || via != "" {
			w.Fatalf("via %q, %v", via, err)
		}
		in, _ := l.Accept()
		time.AfterFunc(100*time.Millisecond, p.freeze())
		io.WriteString(out, "good")
		io.WriteString(out, " bye")
		homes[0].Close()
		if said, err := io.ReadAll(in); string(said) != "good bye" {
			w.Errorf("%q, %v", said, err)
		}
	})
}

// The last relay leaves. A stream through it still carries what is written a moment later.
func TestLastRelayLingers(t *testing.T) {
	inMemory(t, func(w *world) {
		cloud, homes := w.homes(2)
		l, _ := homes[1].Listen("words")
		out, _, err := homes[0].Dial(w.ctx, "b", "words")
		if err != nil {
			w.Fatal(err)
		}
		in, _ := l.Accept()
		go cloud.Leave(w.ctx)
		w.see(2, homes...)
		time.Sleep(relayLinger / 2)
		io.WriteString(out, "last step")
		if said, _ := io.ReadAll(in); string(said) != "last step" {
			w.Errorf("%q arrives", said)
		}
	})
}

// A home is half of its view, and its proof of the cloud's death comes too late. It waits for as long as it
// takes, and goes on when the cloud's host says that the dead has known no later view; not if it names another.
//
// Promise: one group.
func TestFindReportsDeaths(t *testing.T) {
	for _, later := range []uint64{0, 1} {
		inMemory(t, func(w *world) {
			cloud, homes := w.homes(1)
			v := w.see(2, cloud)
			w.apart.Store(true)
			cloud.Close()
			time.Sleep(5 * time.Second)
			w.apart.Store(false)
			w.stays(homes[0], v, 2*time.Minute)
			again := w.find("again", v.Epoch+later, "cloud")
			if later == 0 {
				w.see(2, again)
			} else if next, err := homes[0].Next(w.ctx, v.Epoch); !errors.Is(err, ErrStranded) {
				w.Errorf("%v, %v; want the home stranded", next, err)
			}
		})
	}
}

// Nobody calls: Find says so, and leaves the port free. A member that can be dialed is asked.
func TestFind(t *testing.T) {
	inMemory(t, func(w *world) {
		other := w.public("other", "203.0.113.2")
		for _, want := range []string{"", other.Addr()} {
			ctx, cancel := context.WithTimeout(w.ctx, 5*time.Second)
			cfg := w.config(Config{Bind: "203.0.113.1:7946", Sockets: w.net.Host("203.0.113.1", ""), Join: strings.Fields("203.0.113.3:7946 " + want)})
			if addr, err := Find(ctx, cfg, 0, nil); addr != want || err != nil {
				w.Errorf("%q, %v; want %q", addr, err, want)
			}
			cancel()
		}
	})
}

// The cloud founds a group of its own with the same secret. Both sides say so, and stay apart.
func TestSecondGroupIsNoticed(t *testing.T) {
	inMemory(t, func(w *world) {
		core, logs := observer.New(zap.WarnLevel)
		cloud := w.public("cloud", "203.0.113.1")
		home := w.start(Config{ID: "home", Bind: "192.168.1.2:7946", Sockets: w.net.Host("192.168.1.2", "203.0.113.11"), Logger: zap.New(core)}, cloud)
		w.see(2, cloud, home)
		time.Sleep(time.Second) // the cloud has said that it counts on the home
		cloud.Close()
		v := w.see(1, home)
		w.start(Config{ID: "anew", Bind: "203.0.113.1:7946", Sockets: w.net.Host("203.0.113.1", ""), Logger: zap.New(core)})
		w.stays(home, v, time.Minute)
		for _, want := range []string{"another run listens at 203.0.113.1:7946", "home connects from an earlier run"} {
			if n := logs.FilterMessageSnippet(want).Len(); n != 1 {
				w.Errorf("%q was said %d times: %v", want, n, logs.All())
			}
		}
	})
}

// A host that could be dialed gets another address. It hears that it has moved, and takes part in the next
// view, for which it is needed; then it leaves, and joins from where it is.
//
// Promise: reachability.
func TestDialableMoves(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.public("a", "203.0.113.1")
		host, moved := w.net.Host("203.0.113.2", ""), make(chan Notice, 2)
		b := w.start(Config{ID: "b", Bind: "203.0.113.2:7946", Sockets: host, Notice: func(n Notice) {
			if n.What == Moved {
				moved <- n
			}
		}}, a)
		v := w.see(2, a, b)
		w.apart.Store(true) // the old address is silent, and does not refuse
		host.Move("203.0.113.22", "")
		<-moved
		if n := <-moved; n.Addr != "203.0.113.22:7946" || b.Bound(w.ctx).String() != n.Addr {
			w.Errorf("%+v, bound at %v", n, b.Bound(w.ctx))
		}
		b.Renew(v.Epoch)
		if next, err := a.Next(w.ctx, v.Epoch); err != nil || len(next.Peers) != 2 {
			w.Fatalf("%v, %v; want both", next, err)
		}
		if err := b.Leave(w.ctx); err != nil {
			w.Fatal(err)
		}
		w.apart.Store(false)
		again := w.start(Config{ID: "b2", Bind: b.Bound(w.ctx).String(), Sockets: host, Join: b.Others()})
		if w.see(2, again); again.Addr() != "203.0.113.22:7946" {
			w.Errorf("it is back at %s", again.Addr())
		}
	})
}

// A firewall stands between two hosts of one subnet. The second of them takes relays, and all reach all.
func TestFirewallInSubnet(t *testing.T) {
	inMemory(t, func(w *world) {
		third := w.public("third", "198.51.100.1")
		nodes := []*Node{third}
		for _, ends := range [][2]string{{"203.0.113.1", "203.0.113.2"}, {"203.0.113.2", "203.0.113.1"}} {
			host := walled{w.net.Host(ends[0], ""), ends[1] + ":"}
			nodes = append(nodes, w.start(Config{Bind: ends[0] + ":7946", Sockets: host}, third))
			w.see(len(nodes), nodes...)
		}
		w.all(nil, nodes...)
	})
}

// A walled host does not get through to one other.
type walled struct {
	*memnet.Host
	other string
}

func (h walled) reaches(addr string) bool { return !strings.HasPrefix(addr, h.other) }

func (h walled) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if !h.reaches(addr) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return h.Host.Dial(ctx, addr)
}

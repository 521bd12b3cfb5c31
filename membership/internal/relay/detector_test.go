package relay

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
)

// A probe calls dead only what is proven to be.
func TestProbe(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b, gone := g.join("a", "203.0.113.1", ""), g.join("b", "203.0.113.2", ""), g.join("gone", "203.0.113.3", "")
		gone.end()
		time.Sleep(2 * consensus.InTime)
		foreign := func(run, secret string) string {
			p := g.start("b", "203.0.113."+secret[:1], "", func(cfg *Config) { cfg.Self = hello.New(run, "b", []byte(secret)) })
			return p.Listens.String()
		}
		for _, tt := range []struct {
			name, id, addr string
			want           Verdict
		}{
			{"it answers", "b", b.Addr().String(), Alive},
			{"its port is closed", "gone", gone.Addr().String(), Refused},
			{"another ID has its port", "earlier", b.Addr().String(), Dead},
			{"it is stopped", "b", g.stranger("203.0.113.4", ""), Unknown},
			{"a stranger has its port", "b", g.stranger("203.0.113.5", "220 mail.example ESMTP\r\n"), Unknown},
			{"a peer with another secret has its port", "earlier", foreign("run", "6 is another secret"), Unknown},
			{"a peer of another run has its port", "earlier", foreign("other", "7 sixteen bytes or more"), Unknown},
			{"no address", "b", "b.example:1", Unknown},
			{"the loopback of another host", "b", "127.0.0.1:7946", Unknown},
		} {
			if got := a.Probe(g.Context(), tt.id, tt.addr); got != tt.want {
				g.Errorf("%s: %v, want %v", tt.name, got, tt.want)
			}
		}
	})
}

// stranger returns an address that takes connections, and says no more than some words.
func (g *group) stranger(addr, words string) string {
	g.Helper()
	l, _, err := g.net.Host(addr, "").Listen(addr + ":7946")
	if err != nil {
		g.Fatal(err)
	}
	g.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			io.WriteString(c, words)
			go io.Copy(io.Discard, c)
		}
	}()
	return l.Addr().String()
}

// Who watches a member knows at once that it has died, and that somebody else has its port.
func TestWatch(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b := g.join("a", "203.0.113.1", ""), g.join("b", "203.0.113.2", "")
		if got := a.Watch(g.Context(), "earlier", b.Addr().String()); got != Dead {
			g.Errorf("%v, want that the one before b at its port is dead", got)
		}
		verdict := make(chan Verdict)
		go func() { verdict <- a.Watch(g.Context(), "b", b.Addr().String()) }()
		time.Sleep(time.Hour)
		died := time.Now()
		b.end()
		if got := <-verdict; got != Dead || time.Since(died) > time.Second {
			g.Errorf("%v after %v, want that b is dead", got, time.Since(died))
		}
	})
}

// A peer behind a router probes one that has the same private address in another network. That
// somebody else answers there, or refuses, is no proof.
func TestProbeElsewhere(t *testing.T) {
	inMemory(t, func(g *group) {
		g.join("a", "203.0.113.1", "")
		b := g.join("b", "192.168.1.2", "203.0.113.11")
		neighbour := g.start("neighbour", "192.168.1.3", "203.0.113.11")
		for _, there := range []string{"192.168.1.3:7946", "192.168.1.4:7946"} {
			b.Learn("far", netip.MustParseAddrPort(there), nil)
			if got := b.Probe(g.Context(), "far", there); got != Unknown {
				g.Errorf("%s: %v, want unknown", there, got)
			}
		}
		at := neighbour.Listens
		b.Learn("neighbour", at, nil)
		if got := b.Probe(g.Context(), "neighbour", at.String()); got != Alive {
			g.Errorf("the neighbour: %v, want alive", got)
		}
		neighbour.end()
		time.Sleep(2 * consensus.InTime)
		if got := b.Probe(g.Context(), "neighbour", at.String()); got != Refused {
			g.Errorf("the neighbour has answered there, and refuses: %v, want refused", got)
		}
	})
}

// A member passes on a stream for one whose private address belongs to somebody else here, or
// to nobody. That is no proof for who has asked.
func TestRelayElsewhere(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b := g.join("a", "203.0.113.1", ""), g.join("b", "203.0.113.2", "")
		a.routes.markNatted("far")
		for _, at := range []netip.AddrPort{b.Addr(), netip.MustParseAddrPort("203.0.113.3:7946")} {
			a.Learn("far", at, nil)
			if c, err := a.dialOnward(g.Context(), at, 0); err == nil || errors.Is(err, syscall.ECONNREFUSED) {
				g.Errorf("%s: %v, %v; want no way", at, c, err)
			}
			if _, dead, err := a.askSilence(g.Context(), "far", at, at); dead || err == nil {
				g.Errorf("%s: who has another address here is dead: %v, %v", at, dead, err)
			}
		}
	})
}

// A peer that was called dials from some port. It does not listen there, so that this port refuses
// connections later proves nothing.
func TestCalledPeerIsNotProven(t *testing.T) {
	inMemory(t, func(g *group) {
		g.join("a", "203.0.113.1", "")
		b, c := g.join("b", "192.168.1.2", "203.0.113.11"), g.join("c", "192.168.1.3", "203.0.113.11")
		for _, from := range []*peer{b, c} {
			to := map[*peer]*peer{b: c, c: b}[from]
			theirs := from.connTo(to.Addr())
			if theirs == nil || theirs.ours {
				continue
			}
			from.routes.mu.Lock()
			clear(from.routes.proven)
			from.routes.mu.Unlock()
			s, _, err := from.dialFirst(g.Context(), from.routesTo(to.Addr().String())[:1], hello.Stream)
			if err != nil {
				g.Fatal(err)
			}
			s.Close()
			if _, called := s.Way(); !called {
				g.Errorf("%s was not called: this tests nothing", to.id)
			}
			if _, proven, _ := from.routes.about(to.id); proven.IsValid() {
				g.Errorf("%s is said to listen at %v, want nothing said", to.id, proven)
			}
			return
		}
		g.Error("no neighbour keeps a connection to the other: this tests nothing")
	})
}

// A peer is given up when all say that it was silent for long enough: shorter if its connections
// were cut than if nobody has heard of an end.
func TestLong(t *testing.T) {
	for _, tt := range []struct {
		all  []silence
		want bool
	}{
		{[]silence{{heard: ago(3 * time.Second), cut: true}}, true},
		{[]silence{{heard: ago(time.Second), cut: true}}, false},
		{[]silence{{heard: ago(3 * time.Second)}}, false},
		{[]silence{{heard: ago(time.Hour)}}, true},
		{[]silence{{heard: ago(3 * time.Second), cut: true}, {heard: ago(time.Second), cut: true}}, false},
		{[]silence{{heard: ago(3 * time.Second), cut: true}, {heard: ago(5 * time.Second)}}, false},
	} {
		for i, s := range tt.all { // it travels, too
			tt.all[i] = decodeSilence(s.encode())
		}
		if got := longEnough(tt.all); got != tt.want {
			t.Errorf("%+v: given up %v, want %v", tt.all, got, tt.want)
		}
	}
}

func ago(d time.Duration) time.Time { return time.Now().Add(-d) }

// The clock is set while a peer has no connection: that is no hour of silence.
func TestClockIsSet(t *testing.T) {
	heard := time.Now()
	type inside struct { // of a time.Time: a bit, seconds, nanoseconds
		wall uint64
		ext  int64
		loc  *time.Location
	}
	(*inside)(unsafe.Pointer(&heard)).wall -= 3600 << 30
	if s := (silence{heard: heard, cut: true}); time.Now().Round(0).Sub(heard.Round(0)) < time.Hour || longEnough([]silence{s}) || longEnough([]silence{decodeSilence(s.encode())}) {
		t.Errorf("%v ago is long ago", time.Since(heard))
	}
}

// A member that can only dial outwards falls silent. The agreement hears of it when it may be
// given up, and a probe gives it up; from then on this peer does not count on it.
func TestGiveUp(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b := g.join("a", "203.0.113.1", ""), g.join("b", "192.168.1.2", "203.0.113.11")
		if got := a.Probe(g.Context(), "b", b.Addr().String()); got != Alive {
			g.Errorf("%v, want alive", got)
		}
		died := time.Now()
		b.end()
		if id := <-a.missed; id != "b" || time.Since(died) < consensus.SilenceTime {
			g.Errorf("%s is missed after %v, want b after %v", id, time.Since(died), consensus.SilenceTime)
		}
		if got := a.Probe(g.Context(), "b", b.Addr().String()); got != GivenUp || a.pool.countsOn("b") {
			g.Errorf("%v, and a counts on it: %v; want that it is given up", got, a.pool.countsOn("b"))
		}
	})
}

// One that can only dial outwards knows whether the dead had counted on it until the end.
func TestDeadInTime(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b := g.join("a", "203.0.113.1", ""), g.join("b", "192.168.1.2", "203.0.113.11")
		a.end()
		if got := b.Probe(g.Context(), "a", a.Addr().String()); got != DeadInTime {
			g.Errorf("%v, want dead in time", got)
		}
		time.Sleep(2 * consensus.InTime)
		if got := b.Probe(g.Context(), "a", a.Addr().String()); got != Refused {
			g.Errorf("%v, want refused", got)
		}
	})
}

// A member was stopped for long. It does not give up at once those that it could not hear.
func TestWakes(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b := g.join("a", "203.0.113.1", ""), g.join("b", "192.168.1.2", "203.0.113.11")
		b.end()
		time.Sleep(time.Hour)
		a.Slept(time.Hour)
		if got := a.Probe(g.Context(), "b", b.Addr().String()); got != Unknown {
			g.Errorf("%v, want unknown", got)
		}
	})
}

// One of two members to which a peer keeps connections has lost its own. The peer lives, as the
// other member knows, so it is not given up.
func TestHeardByAnother(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b, c := g.join("a", "203.0.113.1", ""), g.join("b", "203.0.113.2", ""), g.join("c", "192.168.1.2", "203.0.113.11")
		if a.pool.get("c") == nil || b.pool.get("c") == nil {
			g.Fatal("c has no connection to both")
		}
		g.cut.Store("c to "+a.Addr().String(), true)
		a.pool.get("c").close()
		time.Sleep(time.Minute)
		if !longEnough([]silence{a.pool.silenceOf("c")}) {
			g.Error("a still hears c: this tests nothing")
		}
		if a.giveUp(g.Context(), "c", c.Addr().String()) {
			g.Error("a gives up c, though b hears it")
		}
		g.cut.Clear()
		time.Sleep(time.Minute)
		if a.pool.get("c") == nil {
			g.Error("c has no connection to a again")
		}
	})
}

// A member is asked for how long somebody was silent, and has not heard yet who goes by that
// address.
func TestSilenceOfUnknown(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b := g.join("a", "203.0.113.1", ""), g.join("b", "192.168.1.2", "203.0.113.11")
		a.routes.forget("b")
		a.pool.mu.Lock()
		a.pool.gone[""] = silence{heard: ago(time.Hour), cut: true} // about somebody else
		a.pool.mu.Unlock()
		for _, who := range []netip.AddrPort{b.Addr(), netip.AddrPortFrom(VirtualAddr("c"), 1)} {
			if s := a.silenceAt(who); longEnough([]silence{s}) {
				g.Errorf("%v has been silent since %v", who, s.heard)
			}
		}
	})
}

// Who has lost all connections may be in another network. Private addresses lead to others there.
func TestMovedNetwork(t *testing.T) {
	inMemory(t, func(g *group) {
		p := g.start("a", "192.168.1.2", "203.0.113.11")
		home, tower := netip.MustParseAddrPort("192.168.1.3:7946"), netip.MustParseAddrPort("203.0.113.1:7946")
		p.routes.proven = map[string]netip.AddrPort{"attic": home, "tower": tower}
		over, other := net.Pipe()
		defer other.Close()
		last, gone := newConn(p.Network, "tower", true, over, net.TCPAddrFromAddrPort(tower)), newConn(p.Network, "attic", true, over, net.TCPAddrFromAddrPort(home))
		p.pool.conns = map[string]*conn{"tower": last, "attic": gone}
		if p.pool.ended(gone); len(p.routes.proven) != 2 {
			g.Errorf("with a connection it knows only %v", p.routes.proven)
		}
		if p.pool.ended(last); len(p.routes.proven) != 1 || p.routes.proven["tower"] != tower {
			g.Errorf("without any it knows %v", p.routes.proven)
		}
	})
}

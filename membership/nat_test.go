package membership

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// public starts a node that everybody can dial.
func (w *world) public(id, addr string, through ...*Node) *Node {
	w.Helper()
	return w.start(Config{ID: id, Bind: addr + ":7946", Sockets: w.net.Host(addr, ""), Reach: w.reach}, through...)
}

// hidden starts a node behind a router. All of them have the same private address.
func (w *world) hidden(id, router string, through ...*Node) (*Node, *memnet.Host) {
	w.Helper()
	host := w.net.Host("192.168.1.2", router)
	n := w.start(Config{ID: id, Bind: "192.168.1.2:7946", Sockets: host, Reach: w.reach}, through...)
	if !OnlyDialsOut(n.Addr()) {
		w.Fatalf("%s goes by %s, though nobody can dial it", id, n.Addr())
	}
	return n, host
}

func (w *world) reach(string) bool { return !w.apart.Load() }

// Two peers that nobody can dial join through one that everybody can. They are members, and all
// talk to all: by signals, and by streams, of which both ends know the way.
//
// The public peer must accept TCP; it needs no UDP.
//
// Promise: reachability.
func TestHidden(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.public("a", "203.0.113.1")
		b, _ := w.hidden("b", "203.0.113.11", a)
		c, _ := w.hidden("c", "203.0.113.12", a)
		nodes := []*Node{a, b, c}
		w.see(3, nodes...)
		for _, to := range nodes {
			l, err := to.Listen("words")
			if err != nil {
				w.Fatal(err)
			}
			for _, from := range nodes {
				if from == to {
					continue
				}
				if err := from.Signal(w.ctx, to.ID(), []byte("hello "+to.ID())); err != nil {
					w.Fatal(err)
				}
				if who, said, err := to.Receive(w.ctx); err != nil || who != from.ID() || string(said) != "hello "+to.ID() {
					w.Errorf("%s hears %q from %s, %v", to.ID(), said, who, err)
				}
				out, _, err := from.Dial(w.ctx, to.ID(), "words")
				if err != nil {
					w.Fatal(err)
				}
				in, err := l.Accept()
				if err != nil {
					w.Fatal(err)
				}
				want, wantBack := map[bool]string{true: "a"}[from != a && to != a], from == a
				for _, end := range []net.Conn{out, in} {
					if via, back := end.(interface{ Way() (string, bool) }).Way(); via != want || back != wantBack {
						w.Errorf("from %s to %s via %q, back %v; want %q, %v", from.ID(), to.ID(), via, back, want, wantBack)
					}
				}
				io.WriteString(out, "hello")
				out.Close()
				if said, err := io.ReadAll(in); err != nil || string(said) != "hello" {
					w.Errorf("%s hears %q from %s, %v", to.ID(), said, from.ID(), err)
				}
				in.Close()
			}
		}
		if seen, reached := b.Observed(); reached || seen.Addr().String() != "203.0.113.11" {
			w.Errorf("b is seen at %v, reached %v; want its router", seen, reached)
		}
		if got := b.STUN(); len(got) != 1 || got[0] != a.Addr() {
			w.Errorf("%v answer STUN, want a", got)
		}
	})
}

// One of two dies. The other goes on alone, whichever can only dial outwards.
func TestHiddenDeath(t *testing.T) {
	for _, dies := range []int{0, 1} {
		inMemory(t, func(w *world) {
			a := w.public("a", "203.0.113.1")
			b, _ := w.hidden("b", "203.0.113.11", a)
			nodes := []*Node{a, b}
			w.see(2, nodes...)
			time.Sleep(time.Second) // a has said that it counts on b
			died := time.Now()
			nodes[dies].Close()
			w.see(1, nodes[1-dies])
			if d := time.Since(died); d > 5*time.Second {
				w.Errorf("%s is missed after %v, want at most 5s", nodes[dies].ID(), d)
			}
		})
	}
}

// The member dies through which two others talk that nobody can dial. Another one takes over.
func TestRelayDies(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.public("a", "203.0.113.1")
		b := w.public("b", "203.0.113.2", a)
		c, _ := w.hidden("c", "203.0.113.11", a)
		d, _ := w.hidden("d", "203.0.113.12", a)
		w.see(4, a, b, c, d)
		a.Close()
		w.see(3, b, c, d)
		if _, via, err := c.Dial(w.ctx, "d", "none"); !errors.Is(err, ErrNoService) {
			w.Errorf("c reaches d through %q: %v", via, err)
		}
	})
}

// The only member dies that others can dial. Another peer takes its address, and knows only those
// who cannot be dialed: they find it there, and through it each other.
func TestReplacementAtTheSameAddress(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.public("a", "203.0.113.1")
		b, _ := w.hidden("b", "203.0.113.11", a)
		c, _ := w.hidden("c", "203.0.113.12", a)
		w.see(3, a, b, c)
		a.Close()
		again := w.public("a2", "203.0.113.1", b, c)
		if v := w.see(3, again, b, c); v.Rank("a2") < 0 {
			w.Errorf("view %v, want a2 in it", v)
		}
	})
}

// One of two lives, and is cut off. The other gives it up and goes on; the first does not, and
// hears that it is out when it is back.
//
// Promise: one group.
func TestGivenUp(t *testing.T) {
	for _, lives := range []bool{true, false} {
		inMemory(t, func(w *world) {
			a := w.public("a", "203.0.113.1")
			b, host := w.hidden("b", "203.0.113.11", a)
			w.see(2, a, b)
			w.apart.Store(true)
			host.Forget()
			w.see(1, a)
			if !lives {
				a.Close()
			}
			w.apart.Store(false)
			b.Renew(2) // its ring is broken
			ctx, cancel := context.WithTimeout(w.ctx, 10*time.Second)
			defer cancel()
			want := map[bool]error{true: ErrExcluded, false: context.DeadlineExceeded}[lives]
			if view, err := b.Next(ctx, 2); !errors.Is(err, want) {
				w.Errorf("b: view %v, %v; want %v, since a has gone on without it", view, err, want)
			}
		})
	}
}

// A peer starts at an address to which others still send what is for the one before it. Members
// reach it all the same.
func TestOldAddress(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.public("a", "203.0.113.1")
		_, socket, err := w.net.Host("203.0.113.9", "").Listen("203.0.113.9:1")
		if err != nil {
			w.Fatal(err)
		}
		go func() {
			for sleep(w.ctx, time.Millisecond) {
				socket.WriteTo([]byte("gossip for somebody else"), &net.UDPAddr{IP: net.IPv4(203, 0, 113, 2), Port: 7946})
			}
		}()
		if b := w.public("b", "203.0.113.2", a); OnlyDialsOut(b.Addr()) {
			w.Errorf("b goes by %s", b.Addr())
		}
	})
}

// all waits until each node has reached each other one, by itself or through a member. Those in
// direct do so by themselves.
func (w *world) all(direct [][2]*Node, nodes ...*Node) {
	w.Helper()
	for _, to := range nodes {
		l, err := to.Listen("all")
		if err != nil {
			w.Fatal(err)
		}
		for _, from := range nodes {
			if from == to {
				continue
			}
			w.until(from.ID()+" reaches "+to.ID(), func() bool {
				ctx, cancel := context.WithTimeout(w.ctx, time.Second)
				defer cancel()
				c, via, err := from.Dial(ctx, to.ID(), "all")
				if err != nil {
					return false
				}
				c.Close()
				return via == "" || !slices.Contains(direct, [2]*Node{from, to})
			})
		}
		l.Close()
	}
}

// Two peers share a home, and the third has a public address. When that one dies the others go
// on, since they reach each other at home; and when one of them dies, so does the last.
//
// The survivors must be a majority, and share a network or have tunnels.
//
// Promise: reachability.
func TestAtHome(t *testing.T) {
	inMemory(t, func(w *world) {
		tower := w.public("tower", "203.0.113.1")
		kitchen, _ := w.hidden("kitchen", "203.0.113.11", tower)
		attic := w.start(Config{ID: "attic", Bind: "192.168.1.3:7946", Sockets: w.net.Host("192.168.1.3", "203.0.113.11"), Reach: w.reach}, tower)
		w.see(3, tower, kitchen, attic)
		w.all([][2]*Node{{kitchen, attic}, {attic, kitchen}}, tower, kitchen, attic)
		tower.Close()
		w.see(2, kitchen, attic)
		kitchen.Close()
		w.see(1, attic)
	})
}

// A laptop goes from its home to a phone's network. It stays the peer that it is, in the same
// view, and the others reach it there.
//
// It must open a connection from the new network within 10 s.
//
// Promise: reachability.
func TestMoves(t *testing.T) {
	inMemory(t, func(w *world) {
		tower := w.public("tower", "203.0.113.1")
		cottage, _ := w.hidden("cottage", "203.0.113.11", tower)
		laptop, host := w.hidden("laptop", "203.0.113.12", tower)
		nodes := []*Node{tower, cottage, laptop}
		v := w.see(3, nodes...)
		w.all(nil, nodes...)
		host.Move("192.168.43.2", "203.0.113.13")
		w.all(nil, nodes...)
		w.stays(tower, v, time.Minute)
		laptop.Close()
		w.see(2, tower, cottage)
	})
}

// The founder is behind a router that forwards its port, as a cloud machine is whose public
// address is not its own. It does not know that address, and the others come through it, or
// through who has.
//
// Promise: reachability.
func TestForwarded(t *testing.T) {
	inMemory(t, func(w *world) {
		cloud := w.start(Config{ID: "cloud", Bind: "192.168.1.2:7946", Sockets: w.net.Host("192.168.1.2", "203.0.113.1").Forward(), Reach: w.reach})
		office := w.start(Config{ID: "office", Bind: "203.0.113.2:7946", Sockets: w.net.Host("203.0.113.2", ""), Reach: w.reach, Join: []string{"203.0.113.1:7946"}})
		cottage := w.start(Config{ID: "cottage", Bind: "192.168.1.2:7946", Sockets: w.net.Host("192.168.1.2", "203.0.113.11"), Reach: w.reach, Join: []string{"203.0.113.1:7946"}})
		tower := w.public("tower", "203.0.113.3", office)
		w.see(4, cloud, office, cottage, tower)
		w.all([][2]*Node{{tower, cloud}, {cloud, tower}, {office, cloud}}, cloud, office, cottage, tower)
		cloud.Close()
		w.see(3, office, cottage, tower)
	})
}

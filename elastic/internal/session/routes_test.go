package session

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
	"github.com/ringrun/ringrun/ring/tcp"
)

// A linkWith is a link that tells its path, as those of TCP do.
type linkWith struct {
	ring.Link
	path tcp.Path
}

func (l linkWith) Path() tcp.Path { return l.path }

func TestRoute(t *testing.T) {
	e := ring.Edge{Self: "p0", Peer: "p1"}
	refused := errors.New("no answer")
	for name, tt := range map[string]struct {
		link   ring.Link
		tunnel tunnelState
		by     string // at the end that has dialed, and at the other
		why    [2]string
	}{
		"shared memory": {by: bySHM, why: [2]string{"one host", "one host"}},
		"dialed":        {link: linkWith{path: tcp.Path{Addr: "10.0.0.1:7"}}, by: byTCP, why: [2]string{"dialed at 10.0.0.1:7", "dialed from 10.0.0.1:7"}},
		"called back":   {link: linkWith{path: tcp.Path{Back: true}}, by: byTCP, why: [2]string{"opened from there", "opened from here"}},
		"through a member": {
			link: linkWith{path: tcp.Path{Detour: true, Via: "p2"}}, tunnel: tunnelState{err: refused},
			by: byMember, why: [2]string{"no answer", "no answer"},
		},
		"tunnel": {
			link: linkWith{path: tcp.Path{Addr: tunnelEnd.String()}}, tunnel: tunnelState{path: "a to b"},
			by: byRTC, why: [2]string{"a to b", "a to b"},
		},
	} {
		for i, dialed := range []bool{true, false} {
			r := routeOf(tt.link, e, dialed, tt.tunnel)
			if r.By != tt.by || !strings.Contains(r.Why, tt.why[i]) || r.Peer != "p1" || r.From == dialed {
				t.Errorf("%s, dialed here %v: %+v, want %s since %q", name, dialed, r, tt.by, tt.why[i])
			}
		}
	}
}

// TestRemedies: whoever cannot be reached is named, with what helps.
func TestRemedies(t *testing.T) {
	home, office := meta{id: "home", outwards: true}, meta{id: "office", outwards: true}
	cloud, lab := meta{id: "cloud", TCP: []string{"198.51.100.1:7"}}, meta{id: "lab", TCP: []string{"198.51.100.2:8"}}
	for _, tt := range []struct {
		from, to meta
		want     string
	}{
		{home, office, "Neither home nor office accepts incoming connections, and no other peer relays"},
		{cloud, home, "home accepts no incoming connections, and cannot connect to cloud: allow TCP to 198.51.100.1:7 in the firewall"},
		{home, cloud, "home cannot connect to cloud: check the network between them, and allow TCP to 198.51.100.1:7 in the firewall"},
		{cloud, lab, "cloud cannot connect to lab: check the network between them, and allow TCP to 198.51.100.2:8 in the firewall"},
	} {
		if got := remedyFor(tt.from, tt.to); !strings.HasPrefix(got, tt.want) {
			t.Errorf("from %s to %s: %q, want %q", tt.from.id, tt.to.id, got, tt.want)
		}
	}
}

// TestNoWay: both ends of a link that cannot open say who cannot be reached.
func TestNoWay(t *testing.T) {
	w := &world{doors: map[string]string{}, dials: [][]bool{{false, false}, {false, false}}, punches: [][]bool{{false, false}, {false, false}}}
	all := w.live(t)
	clear(w.doors)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, dialed := all[0].Dial(ctx, ring.Edge{Self: "p0", Peer: "p1", Epoch: 1})
	_, accepted := all[1].Accept(ctx, ring.Edge{Self: "p1", Peer: "p0", Epoch: 1})
	for _, err := range []error{dialed, accepted} {
		if err == nil || !strings.Contains(err.Error(), "Neither p0 nor p1 accepts") {
			t.Errorf("%v does not say who cannot be reached", err)
		}
	}
}

// A world says who gets through to whom. In it all peers reach a member that carries
// what others cannot, as gossip does.
type world struct {
	dials   [][]bool // [i][j]: i reaches the address of j
	punches [][]bool // WebRTC gets through between the two
	doors   map[string]string
	tunnels atomic.Bool // they are open where WebRTC gets through
}

func newWorld(r *rand.Rand, n int) *world {
	w := &world{doors: map[string]string{}}
	for range n {
		w.dials, w.punches = append(w.dials, make([]bool, n)), append(w.punches, make([]bool, n))
	}
	public := make([]bool, n)
	for i := range public {
		public[i] = r.IntN(3) == 0
	}
	for i := range n {
		for j := range i {
			w.dials[i][j], w.dials[j][i] = public[j], public[i]
			w.punches[i][j] = r.IntN(2) == 0
			w.punches[j][i] = w.punches[i][j]
		}
	}
	return w
}

// best is the way that a link between two ends up with.
func (w *world) best(i, j int) string {
	switch {
	case w.dials[i][j] || w.dials[j][i]:
		return byTCP
	case w.punches[i][j]:
		return byRTC
	}
	return byMember
}

// A place is where one peer lives in a world. It is a network in memory.
type place struct {
	*world
	self int
}

func (p place) Dial(ctx context.Context, peer, _ string) (net.Conn, string, error) {
	if p.best(p.self, numberOf(peer)) == byTCP { // which is to win, however busy the machine is
		<-ctx.Done()
		return nil, "", context.Cause(ctx)
	}
	c, err := new(net.Dialer).DialContext(ctx, "tcp", p.doors[peer])
	if err != nil {
		return nil, "", err
	}
	if works, _ := p.Tunnel(peer); works {
		_, err = c.Write([]byte{1})
		return tunnelled{c}, "", err
	}
	_, err = c.Write([]byte{0})
	return c, "p9", err
}

func (place) UseTunnels(func(context.Context, string, bool) (io.ReadWriteCloser, error)) {}

func (p place) Tunnel(peer string) (bool, error) {
	if !p.punches[p.self][numberOf(peer)] {
		return false, errors.New("the NATs of the two do not go together")
	}
	return p.tunnels.Load(), nil
}

var tunnelEnd = &net.TCPAddr{IP: net.ParseIP("fd72:696e:6772::1")}

// A tunnelled connection is a stream in a tunnel.
type tunnelled struct{ net.Conn }

func (tunnelled) RemoteAddr() net.Addr { return tunnelEnd }
func (tunnelled) Way() (string, bool)  { return "", false }

// A door accepts what a place dials, whose first byte says whether it has taken a tunnel.
type door struct{ net.Listener }

func (d door) Accept() (net.Conn, error) {
	c, err := d.Listener.Accept()
	if err != nil {
		return nil, err
	}
	way := []byte{0}
	if c.Read(way); way[0] == 1 { // after an error the handshake fails, too
		return tunnelled{c}, nil
	}
	return c, nil
}

func (p place) Listen(string) (net.Listener, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err == nil {
		p.doors[fmt.Sprintf("p%d", p.self)] = ln.Addr().String()
	}
	return door{ln}, err
}

// hides reports whether nobody can dial a peer.
func (w *world) hides(peer int) bool {
	for i := range w.dials {
		if w.dials[i][peer] {
			return false
		}
	}
	return true
}

func numberOf(peer string) (n int) {
	fmt.Sscanf(peer, "p%d", &n)
	return n
}

// live returns the transports of all peers of a world.
func (w *world) live(t testing.TB) (all []*linkRouter) {
	peers := map[string]meta{}
	for i := range w.dials {
		id := fmt.Sprintf("p%d", i)
		m := meta{Transport: "auto", id: id}
		tr := &linkRouter{self: id, book: &addressBook{}, logger: zap.NewNop()}
		cfg := Config{TLS: "auto", Logger: zap.NewNop(), Membership: membership.Config{ID: id, Run: "test", Secret: []byte("sixteen bytes or more")}}
		var err error
		if tr.tcp, err = listenTCP(cfg, tr.book, &m, tr); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { tr.Close() })
		if err := tr.attach(place{w, i}, nil); err != nil {
			t.Fatal(err)
		}
		m.outwards = w.hides(i)
		peers[id] = m
		all = append(all, tr)
	}
	for i, tr := range all {
		known := map[string]meta{}
		for id, m := range peers {
			if !w.dials[i][numberOf(id)] {
				m.TCP = nil
			}
			known[id] = m
		}
		tr.book.replace(known)
	}
	return all
}

// open opens the ring of a view on all peers.
func (w *world) open(t testing.TB, all []*linkRouter, epoch uint64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	var ids []string
	for _, tr := range all {
		ids = append(ids, tr.self)
	}
	rings := make(chan *ring.Ring, len(all))
	for _, tr := range all {
		go func() {
			r, err := ring.Open(ctx, ring.Config{Self: tr.self, Peers: ids, Epoch: epoch, Transport: tr})
			if err != nil {
				t.Error(err)
			}
			rings <- r
		}()
	}
	for range all {
		if r := <-rings; r != nil {
			t.Cleanup(func() { r.Close() })
		}
	}
}

// TestWorlds: whoever gets through to whom, a ring opens at once, and after one more view
// each link takes the best way that there is; both ends say the same.
func TestWorlds(t *testing.T) {
	seeds.Each(t, 8, func(t *testing.T, seed uint64) {
		ringtest.CheckLeaks(t)
		r := rand.New(rand.NewPCG(seed, 0))
		w := newWorld(r, 2+r.IntN(3))
		all := w.live(t)
		w.open(t, all, 1)
		w.tunnels.Store(true)
		better := 0 // peers whose link to the next one can be better
		for i := range all {
			if w.best(i, (i+1)%len(all)) == byRTC {
				better++
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		renewed, ended := make(chan struct{}, len(all)), make(chan struct{}, len(all))
		for _, tr := range all {
			go func() {
				tr.improve(ctx, func() { renewed <- struct{}{} })
				ended <- struct{}{}
			}()
		}
		for range better {
			select {
			case <-renewed:
			case <-ctx.Done():
				t.Fatal("a better way was not found")
			}
		}
		cancel()
		for range all {
			<-ended
		}
		if len(renewed) > 0 {
			t.Error("another view was wanted, and nothing could be better")
		}
		w.open(t, all, 2)
		for i, tr := range all {
			j := (i + 1) % len(all)
			out, _ := tr.routeHistory.find(all[j].self, false)
			in, _ := all[j].routeHistory.find(tr.self, true)
			if want := w.best(i, j); out.By != want || in.By != want {
				t.Errorf("from p%d to p%d: %v, at the other end %v; want %s", i, j, out, in, want)
			}
		}
	})
}

// A stream of frames reads as it was written, in pieces of any size.
func TestLinkStream(t *testing.T) {
	links := ringtest.NewNet(ringtest.Options{FrameBytes: ring.MaxBody})
	ends := make(chan io.ReadWriteCloser, 2)
	for self, peer := range map[string]string{"a": "b", "b": "a"} {
		go func() {
			end, err := (&linkRouter{self: self, rtc: links.Transport(self)}).openTunnel(t.Context(), peer, self == "a")
			if err != nil {
				t.Error(err)
			}
			ends <- end
		}()
	}
	from, to := <-ends, <-ends
	go func() {
		for _, word := range []string{"one", "", " two", " three"} {
			io.WriteString(from, word)
		}
	}()
	got := make([]byte, len("one two three"))
	if _, err := io.ReadFull(iotest.HalfReader(to), got); err != nil || string(got) != "one two three" {
		t.Errorf("%q, %v", got, err)
	}
	from.Close()
	if _, err := to.Read(got); err == nil {
		t.Error("it reads after the other end has closed")
	}
	to.Close()
}

func TestCommaInPassword(t *testing.T) {
	if _, err := ParseServers("", "me:p,w@a.example"); err == nil || !strings.Contains(err.Error(), "turn:// and write %2C") {
		t.Errorf("%v; want a way to write the comma", err)
	}
	if all, err := ParseServers("", "turn://me:p%2Cw@a.example, you:pw@b.example"); err != nil || len(all) != 2 || all[0].Credential != "p,w" {
		t.Errorf("%+v, %v", all, err)
	}
}

package lab_test

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/slow"
)

func newNet(t testing.TB) *lab.Net {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	if err := lab.Possible(); err != nil {
		t.Skip("no laboratory here: ", err)
	}
	n := lab.New()
	t.Cleanup(n.Close)
	return n
}

func newHost(t testing.TB, s *lab.Site) *lab.Host {
	t.Helper()
	h, err := s.Host()
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// socket opens one for UDP on a host, at a port or, with 0, at any.
func socket(t testing.TB, h *lab.Host, port uint16) *net.UDPConn {
	t.Helper()
	return socketAt(t, h, netip.AddrPortFrom(h.Addr, port))
}

func socketAt(t testing.TB, h *lab.Host, at netip.AddrPort) *net.UDPConn {
	t.Helper()
	var c *net.UDPConn
	err := h.Do(func() (err error) {
		c, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// sees sends something, and returns from where the other side sees it come; the zero value
// if it does not come. What should come has longer.
func sees(t testing.TB, from, at *net.UDPConn, to netip.AddrPort, should bool) netip.AddrPort {
	t.Helper()
	text := []byte(rand.Text())
	if _, err := from.WriteToUDPAddrPort(text, to); err != nil {
		t.Fatal(err)
	}
	wait := 50 * time.Millisecond
	if should {
		wait = 10 * time.Second
	}
	if err := at.SetReadDeadline(time.Now().Add(wait)); err != nil {
		t.Fatal(err)
	}
	for got := make([]byte, 100); ; {
		n, src, err := at.ReadFromUDPAddrPort(got)
		if err != nil {
			return netip.AddrPort{}
		}
		if bytes.Equal(got[:n], text) {
			return netip.AddrPortFrom(src.Addr().Unmap(), src.Port())
		}
	}
}

func local(c *net.UDPConn) netip.AddrPort { return c.LocalAddr().(*net.UDPAddr).AddrPort() }

// Each kind of gate does as its kind says: to a peer that asks two servers where it is seen,
// to a stranger, to another port of a server, and to a neighbour.
func TestGates(t *testing.T) {
	n := newNet(t)
	one, two := newHost(t, n.Internet), newHost(t, n.Internet)
	for name, want := range map[string]struct{ same, stranger, port, neighbour bool }{
		"public":     {true, true, true, true},
		"firewall":   {true, false, false, true},
		"cone":       {true, true, true, true},
		"restricted": {true, false, true, true},
		"port":       {true, false, false, true},
		"nohairpin":  {true, false, false, false},
		"symmetric":  {false, false, false, false},
		"carrier":    {true, false, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			g, err := lab.GateNamed(name)
			if err != nil {
				t.Fatal(err)
			}
			home := n.Internet.Site(g, slow.Line{})
			in, near := socket(t, newHost(t, home), 5000), socket(t, newHost(t, home), 5000)
			a, b := socket(t, one, 0), socket(t, two, 0)
			at := sees(t, in, a, local(a), true)
			if !at.IsValid() {
				t.Fatal("nothing comes out")
			}
			if !sees(t, a, in, at, true).IsValid() {
				t.Error("no answer comes in")
			}
			if got := sees(t, b, in, at, want.stranger).IsValid(); got != want.stranger {
				t.Errorf("a stranger's packet came in: %v, want %v", got, want.stranger)
			}
			other := socket(t, one, 0)
			if got := sees(t, other, in, at, want.port).IsValid(); got != want.port {
				t.Errorf("one from another port came in: %v, want %v", got, want.port)
			}
			if got := sees(t, in, b, local(b), true) == at; got != want.same {
				t.Errorf("two servers saw the same address: %v, want %v", got, want.same)
			}
			next := sees(t, near, a, local(a), true)
			got := false
			for try := 0; !got && (try == 0 || want.neighbour && try < 100); try++ { // what opens the way back may be slow
				sees(t, in, near, next, false)
				got = sees(t, near, in, at, false).IsValid()
			}
			if got != want.neighbour {
				t.Errorf("neighbours reached each other by their addresses outside: %v, want %v", got, want.neighbour)
			}
		})
	}
}

// A host that moves, and one whose line is dialed anew, are seen elsewhere, and what is sent
// to where they were is lost.
func TestNewAddress(t *testing.T) {
	n := newNet(t)
	g, err := lab.GateNamed("cone")
	if err != nil {
		t.Fatal(err)
	}
	home, inNamespace := n.Internet.Site(g, slow.Line{}), n.Internet.Site(g, slow.Line{})
	server, laptop := socket(t, newHost(t, n.Internet), 0), newHost(t, home)
	c := socketAt(t, laptop, netip.AddrPortFrom(netip.IPv4Unspecified(), 5000))
	seen := []netip.AddrPort{sees(t, c, server, local(server), true)}
	for _, change := range []func() error{
		func() error { home.Renumber(); return nil },
		func() error { return laptop.Move(inNamespace) },
	} {
		if err := change(); err != nil {
			t.Fatal(err)
		}
		now, before := sees(t, c, server, local(server), true), seen[len(seen)-1]
		if !now.IsValid() || now.Addr() == before.Addr() {
			t.Errorf("seen at %v, and before at %v", now, before)
		}
		if sees(t, server, c, before, false).IsValid() {
			t.Errorf("what was sent to %v came in", before)
		}
		if !sees(t, server, c, now, true).IsValid() {
			t.Errorf("no answer came to %v", now)
		}
		seen = append(seen, now)
	}
}

// IPv6 passes a gate as it is, and the gate lets only answers in.
func TestIPv6(t *testing.T) {
	n := newNet(t)
	g, err := lab.GateNamed("port")
	if err != nil {
		t.Fatal(err)
	}
	g.IPv6 = true
	server, in := newHost(t, n.Internet), newHost(t, n.Internet.Site(g, slow.Line{}))
	a, b := socketAt(t, server, netip.AddrPortFrom(server.Addr6, 0)), socketAt(t, in, netip.AddrPortFrom(in.Addr6, 0))
	if sees(t, a, b, local(b), false).IsValid() {
		t.Error("a stranger's packet came in")
	}
	if at := sees(t, b, a, local(a), true); at != local(b) {
		t.Errorf("seen at %v, want %v", at, local(b))
	}
	if !sees(t, a, b, local(b), true).IsValid() {
		t.Error("no answer came in")
	}
}

func TestCut(t *testing.T) {
	n := newNet(t)
	hosts := []*lab.Host{newHost(t, n.Internet), newHost(t, n.Internet), newHost(t, n.Internet)}
	var c []*net.UDPConn
	for _, h := range hosts {
		c = append(c, socket(t, h, 0))
	}
	pass := func(from, to int, should bool) bool { return sees(t, c[from], c[to], local(c[to]), should).IsValid() }
	heal := lab.Cut(hosts[:1], hosts[1:2])
	if pass(0, 1, false) || pass(1, 0, false) || !pass(0, 2, true) || !pass(2, 1, true) {
		t.Error("a cut between 0 and 1 is not just that")
	}
	heal()
	if !pass(0, 1, true) || !pass(1, 0, true) {
		t.Error("nothing passes after a cut")
	}
}

// TCP gets through any gate and a line that loses packets, and nothing is missing.
func TestTCP(t *testing.T) {
	n := newNet(t)
	g, err := lab.GateNamed("carrier")
	if err != nil {
		t.Fatal(err)
	}
	line := slow.Line{RTT: 4 * time.Millisecond, Rate: 10e6, Loss: 0.02}
	from, to := connect(t, newHost(t, n.Internet.Site(g, line)), newHost(t, n.Internet.Site(lab.Gate{}, line)))
	sent := make([]byte, 300_000)
	for i := range sent {
		sent[i] = byte(i * i >> 8)
	}
	begun := time.Now()
	go from.Write(sent)
	got := make([]byte, len(sent))
	if _, err := io.ReadFull(to, got); err != nil || !bytes.Equal(got, sent) {
		t.Fatalf("after %v: %v, the same: %v", time.Since(begun), err, bytes.Equal(got, sent))
	}
	if took := time.Since(begun); took < 30*time.Millisecond {
		t.Errorf("300 KB passed a line of 10 MB/s in %v", took)
	}
}

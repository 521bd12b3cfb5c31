package tcp

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// hidden opens transports of which p2 reaches p1 and p0, p1 reaches p0, and nobody
// anybody else.
func hidden(t testing.TB, n int, change func(i int, cfg *Config)) []*Transport {
	return group(t, n, func(i int, cfg *Config) {
		resolve := cfg.Resolve
		cfg.Resolve = func(peer string) ([]string, error) {
			if number, _ := strconv.Atoi(peer[1:]); number > i {
				return nil, nil
			}
			return resolve(peer)
		}
		cfg.Outwards = func(string) bool { return true }
		if change != nil {
			change(i, cfg)
		}
	})
}

// detouring opens transports that reach each other by relayed links alone.
func detouring(t testing.TB, n int, change func(i int, cfg *Config)) []*Transport {
	doors := map[string]string{}
	ts := group(t, n, func(i int, cfg *Config) {
		cfg.Resolve = func(string) ([]string, error) { return nil, nil }
		cfg.Detour = func(ctx context.Context, peer string) (net.Conn, string, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", doors[peer])
			return conn, "p9", err
		}
		if change != nil {
			change(i, cfg)
		}
	})
	for _, tr := range ts {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		doors[tr.cfg.ID] = ln.Addr().String()
		tr.Serve(ln)
	}
	return ts
}

// join opens the link from one to the other, which is closed with the test.
func join(t *testing.T, from, to *Transport) (dialed, accepted ring.Link) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	links := make(chan ring.Link, 1)
	go func() {
		l, err := to.Accept(ctx, ring.Edge{Self: to.cfg.ID, Peer: from.cfg.ID, Epoch: 1})
		if err != nil {
			t.Error(err)
		}
		links <- l
	}()
	l, err := from.Dial(ctx, ring.Edge{Self: from.cfg.ID, Peer: to.cfg.ID, Epoch: 1})
	other := <-links
	if err != nil || other == nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		l.Close()
		other.Close()
	})
	return l, other
}

// paths opens the link from one to the other, and returns how both ends name its path.
func paths(t *testing.T, from, to *Transport) (dialed, accepted Path) {
	t.Helper()
	type routed interface{ Path() Path }
	l, other := join(t, from, to)
	return l.(routed).Path(), other.(routed).Path()
}

func TestPaths(t *testing.T) {
	ringtest.CheckLeaks(t)
	outward := hidden(t, 2, nil)
	if p, q := paths(t, outward[0], outward[1]); !p.Back || !q.Back {
		t.Errorf("a peer that nobody reaches was dialed: %+v, %+v", p, q)
	}
	if p, q := paths(t, outward[1], outward[0]); p.Back || q.Back || p.Addr != outward[0].Addr() {
		t.Errorf("a peer that can be reached was not dialed: %+v, %+v", p, q)
	}
	both := group(t, 2, func(_ int, cfg *Config) {
		cfg.Detour = func(context.Context, string) (net.Conn, string, error) { return nil, "", errors.New("none") }
	})
	if p, _ := paths(t, both[0], both[1]); p.Detour || p.Addr != both[1].Addr() {
		t.Errorf("a peer that can be reached was not dialed: %+v", p)
	}
	round := detouring(t, 2, nil)
	if p, q := paths(t, round[0], round[1]); p.Via != "p9" || !p.Detour || !q.Detour {
		t.Errorf("a detour is said to be %+v, %+v", p, q)
	}
}

// TestHeadStart: the addresses of a peer have their time before a detour is tried, and so has a
// peer that nobody can dial.
func TestHeadStart(t *testing.T) {
	for _, tt := range []struct {
		name     string
		outwards []string // who can only dial
		tried    bool     // no address has answered
		want     time.Duration
	}{
		{"no answer yet", nil, false, headStart},
		{"no address answers", nil, true, 0},
		{"the peer calls back", []string{"p1"}, true, headStart},
		{"behind the same NAT", []string{"p0", "p1"}, false, neighbourStart},
		{"both can only dial", []string{"p0", "p1"}, true, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			tr := &Transport{cfg: Config{ID: "p0", Outwards: func(peer string) bool { return slices.Contains(tt.outwards, peer) }}}
			tried := make(chan struct{})
			if tt.tried {
				close(tried)
			}
			began := time.Now()
			tr.waitBeforeDetour(t.Context(), "p1", tried)
			if d := time.Since(began); d != tt.want {
				t.Errorf("%s: a detour after %v, want %v", tt.name, d, tt.want)
			}
		})
	}
}

// A spy is a member that reads what it carries.
type spy struct {
	net.Conn
	seen *bytes.Buffer
}

func (s spy) Write(b []byte) (int, error) {
	s.seen.Write(b)
	return s.Conn.Write(b)
}

// A bitFlipper changes one bit of what is written, once it is told to.
type bitFlipper struct {
	net.Conn
	now *atomic.Bool
}

func (f bitFlipper) Write(b []byte) (int, error) {
	if b = bytes.Clone(b); f.now.Load() {
		b[len(b)-1] ^= 1
	}
	return f.Conn.Write(b)
}

// carry sends a frame over a link, and returns the error of receiving it.
func carry(t *testing.T, from, to ring.Link, body []byte) error {
	t.Helper()
	if err := from.Send(ring.Header{Kind: ring.Data, Length: uint32(len(body))}, body); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len(body))
	_, err := to.Next()
	if err == nil {
		_, err = io.ReadFull(to, got)
	}
	if err == nil && !bytes.Equal(got, body) {
		t.Errorf("%q has arrived as %q", body, got)
	}
	return err
}

// TestDetourIsSealed: who carries a detour neither reads nor changes it, with any Privacy, though all are on one host.
//
// Promise: relays.
func TestDetourIsSealed(t *testing.T) {
	ringtest.CheckLeaks(t)
	for _, privacy := range []Privacy{BetweenHosts, Always, Never, OnRequest} {
		var seen bytes.Buffer
		var forges atomic.Bool
		ts := detouring(t, 2, func(_ int, cfg *Config) {
			cfg.TLS, cfg.Privacy = testTLS(), privacy
			detour := cfg.Detour
			cfg.Detour = func(ctx context.Context, peer string) (net.Conn, string, error) {
				conn, via, err := detour(ctx, peer)
				return spy{bitFlipper{conn, &forges}, &seen}, via, err
			}
		})
		from, to := join(t, ts[0], ts[1])
		secret := []byte("what the gradients are")
		if err := carry(t, from, to, secret); err != nil || bytes.Contains(seen.Bytes(), secret) {
			t.Errorf("privacy %d: %v, or a member could read a link that it carries", privacy, err)
		}
		if forges.Store(true); carry(t, from, to, secret) == nil {
			t.Errorf("privacy %d: a changed frame is not noticed", privacy)
		}
	}
}

// TestForeignPeers: peers without a common Secret have a link that is encrypted with any Privacy, and only if
// Verify takes the certificate. The key that they share does not pass for the Secret.
//
// Promise: guests.
func TestForeignPeers(t *testing.T) {
	ringtest.CheckLeaks(t)
	var verified atomic.Int32
	shared := []byte("a key that all members know")
	ts := group(t, 4, func(i int, cfg *Config) {
		cfg.TLS, cfg.Privacy = testTLS(), OnRequest
		cfg.Foreign = func(peer string) []byte {
			if i == 0 && peer == "p3" {
				return nil
			}
			return shared
		}
		cfg.Verify = func(peer string, _ *x509.Certificate) error {
			if verified.Add(1); peer == "p2" {
				return &RefusedError{Reason: "another's key"}
			}
			return nil
		}
		if i > 0 {
			cfg.Secret = []byte("the secret of guest " + cfg.ID)
		}
	})
	if from, to := join(t, ts[0], ts[1]); carry(t, from, to, []byte("x")) != nil || verified.Load() != 2 {
		t.Errorf("no link, or %d of its ends have verified the other", verified.Load())
	}
	for _, tt := range []struct {
		from, to int
		want     string
	}{{0, 2, "another's key"}, {3, 0, "its secret is not the secret"}} {
		from, to := ts[tt.from], ts[tt.to]
		go func() {
			if l, err := to.Accept(t.Context(), ring.Edge{Self: to.cfg.ID, Peer: from.cfg.ID, Epoch: 1}); err == nil {
				l.Close()
			}
		}()
		if _, err := from.Dial(t.Context(), ring.Edge{Self: from.cfg.ID, Peer: to.cfg.ID, Epoch: 1}); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: %v", tt, err)
		}
	}
}

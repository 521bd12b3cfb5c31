package relay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
)

func TestConclude(t *testing.T) {
	lan, outside := netip.MustParseAddrPort("192.168.1.2:7946"), netip.MustParseAddrPort("203.0.113.1:7946")
	tower, cottage := netip.MustParseAddrPort("198.51.100.1:7946"), netip.AddrPortFrom(VirtualAddr("cottage"), 7946)
	for _, tt := range []struct {
		name    string
		answers []reachAnswer
		reached netip.AddrPort
		why     string
	}{
		{"all reach it", []reachAnswer{{Self: tower, Reached: outside}, {Self: tower, Reached: outside}}, outside, ""},
		{"one does not", []reachAnswer{{Self: tower, Reached: outside}, {Self: tower, Why: "nobody answers"}}, netip.AddrPort{}, "nobody answers"},
		{"each elsewhere", []reachAnswer{{Self: tower, Reached: outside}, {Self: tower, Reached: lan}}, netip.AddrPort{}, "others at 192.168.1.2"},
		{"only a neighbour says so", []reachAnswer{{Self: cottage, Reached: lan}}, netip.AddrPort{}, "no member outside its own network"},
		{"a neighbour, and one at another place", []reachAnswer{{Self: cottage, Reached: lan}, {Self: tower, Reached: outside}}, outside, ""},
	} {
		reached, why := conclude(tt.answers)
		if why == "" && reached != tt.reached || (why == "") != (tt.why == "") || !strings.Contains(why, tt.why) {
			t.Errorf("%s: %v, %q; want %v, %q", tt.name, reached, why, tt.reached, tt.why)
		}
	}
}

// A newcomer is told where a member answers that does not know its own address outside.
func TestFar(t *testing.T) {
	cloud, outside, other := netip.MustParseAddrPort("172.31.5.5:7946"), netip.MustParseAddrPort("198.51.100.7:7946"), netip.MustParseAddrPort("192.0.2.1:7946")
	r := newRoutes()
	r.learn("cloud", knownPeer{addr: cloud})
	r.learn("other", knownPeer{addr: other})
	r.learn("home", knownPeer{addr: netip.AddrPortFrom(VirtualAddr("home"), 1)})
	r.natted["cloud"], r.proven["cloud"] = true, outside
	got := r.otherSites(netip.MustParseAddrPort("203.0.113.1:1"), netip.MustParseAddrPort("203.0.114.1:1"))
	if want := []netip.AddrPort{outside, other}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

// What a peer says about its connections before there is gossip is said again.
func TestMetaIsTold(t *testing.T) {
	inMemory(t, func(g *group) {
		p := g.start("a", "192.168.1.2", "203.0.113.11")
		p.outwards.Store(true)
		if known := p.pool.announce(""); known != "" {
			g.Errorf("the others know %s from nobody", known)
		}
		p.Begin(gossip{p})
		if known := p.pool.announce(""); known == "" {
			g.Error("the others are told nothing")
		}
	})
}

// STUN is for peers that have proved themselves. Others are answered while a peer needs this
// one, and never with more than they have sent.
func TestMayAnswer(t *testing.T) {
	inMemory(t, func(g *group) {
		a := g.start("a", "203.0.113.1", "")
		far, router := netip.MustParseAddrPort("198.51.100.9:1"), netip.MustParseAddrPort("203.0.113.11:1")
		check := func(when string, from netip.AddrPort, size int, want bool) {
			g.Helper()
			if got := a.mayAnswer(from, size); got != want {
				g.Errorf("%s, %d bytes from %v: answered %v, want %v", when, size, from, got, want)
			}
		}
		check("before gossip", far, longestAnswer-1, false)
		check("before gossip", far, longestAnswer, true)
		a.Begin(gossip{a})
		check("alone", far, longestAnswer, false)
		check("alone", router, 20, false)
		g.peers = append(g.peers, a)
		b := g.join("b", "192.168.1.2", "203.0.113.11")
		check("with a connection", far, longestAnswer-1, false)
		check("with a connection", far, longestAnswer, true)
		check("with a connection", router, 20, true)
		b.end()
		time.Sleep(time.Second)
		check("alone again", far, longestAnswer, false)
	})
}

// A member passes on so many streams, and no more.
func TestRelayIsFull(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b, c := g.join("a", "203.0.113.1", ""), g.join("b", "192.168.1.2", "203.0.113.11"), g.join("c", "192.168.1.2", "203.0.113.12")
		var all []*Stream
		for range MaxRelayed {
			s, _, err := b.Dial(g.Context(), c.Addr().String(), hello.Hold)
			if err != nil {
				g.Fatalf("stream %d of %d: %v", len(all), MaxRelayed, err)
			}
			all = append(all, s)
		}
		if _, _, err := b.Dial(g.Context(), c.Addr().String(), hello.Hold); err == nil || !strings.Contains(err.Error(), "limit of relayed streams") {
			g.Errorf("one too many: %v", err)
		}
		all[0].Close()
		time.Sleep(2 * halfCloseTime)
		if _, _, err := b.Dial(g.Context(), c.Addr().String(), hello.Hold); err != nil {
			g.Errorf("there is room again: %v", err)
		}
		a.end()
		if _, _, err := b.Dial(g.Context(), c.Addr().String(), hello.Hold); err == nil {
			g.Error("a stream through nobody")
		}
	})
}

// Somebody who is no peer reaches one that can only dial outwards through who has answered before.
func TestClient(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b := g.join("a", "203.0.113.1", ""), g.join("b", "192.168.1.2", "203.0.113.11")
		c := NewClient(hello.New("run", "control", []byte("sixteen bytes or more")))
		c.dial = g.net.Host("203.0.113.9", "").Dial
		if _, _, err := c.Dial(g.Context(), b.Addr().String(), hello.Control); err == nil {
			g.Error("reached before anybody has answered")
		}
		for _, p := range []*peer{a, b} {
			s, _, err := c.Dial(g.Context(), p.Addr().String(), hello.Stream)
			if err != nil {
				g.Fatalf("%s: %v", p.id, err)
			}
			s.Close()
		}
		b.end()
		if _, _, err := c.Dial(g.Context(), b.Addr().String(), hello.Control); !errors.Is(err, ErrNoRoute) || !strings.Contains(err.Error(), "has ended") {
			g.Errorf("after b has ended: %v", err)
		}
	})
}

// A Client knows a member whose host is gone. It hears soon that a peer cannot be reached.
func TestClientWithoutMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewClient(hello.New("run", "control", []byte("sixteen bytes or more")))
		c.dial = func(ctx context.Context, addr string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		c.rememberRelay("203.0.113.1:7946")
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, _, err := c.Dial(ctx, netip.AddrPortFrom(VirtualAddr("b"), 7946).String(), hello.Control); err == nil || ctx.Err() != nil {
			t.Errorf("%v, want an error long before the hour is over", err)
		}
	})
}

// When a host refuses, that is the whole error; else each route has its say, and a single one
// says it in its own words.
func TestRouteErrors(t *testing.T) {
	refused, late := fmt.Errorf("dial: %w", syscall.ECONNREFUSED), errors.New("too late")
	for _, tt := range []struct {
		routes []error
		want   error // nil: all of them
	}{
		{[]error{refused}, refused},
		{[]error{late}, late},
		{[]error{ErrNoRoute, refused, late}, refused},
		{[]error{ErrNoRoute, late}, nil},
	} {
		routes := make([]route, len(tt.routes))
		for i := range routes {
			routes[i].at = strconv.Itoa(i)
		}
		_, err := tryRoutes(t.Context(), routes, func(_ context.Context, by route) (authConn, error) {
			i, _ := strconv.Atoi(by.at)
			return authConn{}, tt.routes[i]
		})
		if tt.want != nil && err != tt.want || tt.want == nil && !(errors.Is(err, ErrNoRoute) && errors.Is(err, late)) {
			t.Errorf("%v: %v, want %v", tt.routes, err, tt.want)
		}
	}
}

// A member that all could dial cannot be dialed any more. It keeps connections from then on, and is
// reached as before, by who has one and by who has none.
func TestReachedNoMore(t *testing.T) {
	inMemory(t, func(g *group) {
		a, b, c := g.join("a", "203.0.113.1", ""), g.join("b", "203.0.113.2", ""), g.join("c", "203.0.113.3", "")
		g.cut.Store("a to "+c.Addr().String(), true)
		g.cut.Store("b to "+c.Addr().String(), true)
		if why := c.Recheck(g.Context(), []string{a.Addr().String()}); !strings.Contains(why, "nobody answers") {
			g.Errorf("c is not reached because %q", why)
		}
		time.Sleep(2 * maintainInterval)
		b.pool.get("c").close()
		for _, from := range []*peer{a, b} {
			s, w, err := from.Dial(g.Context(), c.Addr().String(), hello.Stream)
			if err != nil || w.ID != "c" {
				g.Fatalf("%s reaches %q, %v; want c", from.id, w.ID, err)
			}
			s.Close()
			from.Send([]byte("hello"), c.Addr())
			c.hears("hello")
		}
	})
}

// A member that has moved calls at the port of a former peer, where a newcomer listens by now. Its connection has
// precedence over the one that the newcomer opens for its check.
func TestCheckByTheMembersConnection(t *testing.T) {
	inMemory(t, func(g *group) {
		member := g.join("a", "203.0.113.1", "")
		newcomer := g.start("b", "203.0.113.2", "")
		if _, err := member.pool.connect(g.Context(), "", []route{{at: newcomer.Listens.String()}}); err != nil {
			g.Fatal(err)
		}
		synctest.Wait()

		if err := newcomer.Locate(g.Context(), member.Addr().String()); err != nil || newcomer.Addr() != newcomer.Listens {
			g.Errorf("the newcomer has the address %v and the error %v, want %v", newcomer.Addr(), err, newcomer.Listens)
		}
	})
}

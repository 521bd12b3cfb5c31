package relay

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
)

// A deathList is an agreement that notes the reported deaths.
type deathList struct {
	agreement
	dead *[]string
}

func (l deathList) Died(d Deaths) { *l.dead = d.Dead }

// Promise: guests.
func TestGuestReportsOnlyItsOwnDeaths(t *testing.T) {
	inMemory(t, func(g *group) {
		a := g.start("a", "203.0.113.1", "")
		var dead []string
		a.Report(deathList{agreement{a}, &dead})

		for sender, want := range map[string][]string{"b": {"p0", "g@0000000a", "h@0000000b"}, "finder@0000000a": {"g@0000000a"}} {
			c := &conn{net: a.Network, id: sender}
			c.hearDeaths([]byte(`{"dead":["p0","g@0000000a","h@0000000b"]}`))
			if !slices.Equal(dead, want) {
				g.Errorf("%s reports the deaths of %q, want %q", sender, dead, want)
			}
		}
	})
}

// A member that relays could pass on the hello of b, and then begin TLS itself.
//
// Promise: relays.
func TestKeptConnectionIsWithThePeerOfTheHello(t *testing.T) {
	inMemory(t, func(g *group) {
		a := g.start("a", "203.0.113.1", "")
		b := g.start("b", "203.0.113.2", "")

		for _, holder := range []*peer{g.start("c", "203.0.113.3", ""), b} {
			s, _, err := b.Dial(g.Context(), a.Addr().String(), hello.Keep)
			if err != nil {
				g.Fatal(err)
			}
			cfg, _ := holder.TLS()
			tls.Client(s, cfg).Handshake() // a client does not learn here that it is refused

			time.Sleep(time.Millisecond) // of virtual time
			synctest.Wait()
			if isKept := a.pool.get("b") != nil; isKept != (holder == b) {
				g.Errorf("a connection with the key of %s is kept for b: %v", holder.id, isKept)
			}
			s.Close()
		}
	})
}

// A guest or a visitor must not reach other services in the network of a relay.
func TestRelayReachesOnlyMembers(t *testing.T) {
	inMemory(t, func(g *group) {
		a := g.join("a", "203.0.113.1", "")
		b := g.join("b", "203.0.113.2", "")
		outsider := g.start("outsider", "203.0.113.3", "")

		if _, err := b.dialThrough(g.Context(), "a", outsider.Addr(), maxHops); !errors.Is(err, ErrNoRoute) {
			g.Errorf("a stream to an address of no member: %v, want %v", err, ErrNoRoute)
		}

		// noGossip fails the test if a packet is passed on. The second packet has used up its hops.
		a.Begin(noGossip{gossip{a}})
		a.relayPacket(packet{hops: maxHops, to: outsider.Addr(), from: b.Addr(), via: b.Addr()})
		a.relayPacket(packet{hops: 0, to: b.Addr(), from: b.Addr(), via: b.Addr()})
	})
}

// Promise: relays.
func TestRelayCannotAnswerForAHiddenPeer(t *testing.T) {
	inMemory(t, func(g *group) {
		a := g.join("a", "203.0.113.1", "")
		b := g.join("b", "203.0.113.2", "")
		hidden := g.join("hidden", "192.168.1.2", "203.0.113.11")

		// The relays lead streams for the address of "wanted" to another peer.
		wanted := netip.AddrPortFrom(VirtualAddr("wanted"), hidden.Addr().Port())
		for _, p := range []*peer{a, b} {
			p.Learn("hidden", wanted, hidden.Meta())
		}

		client := NewClient(hello.New("run", "control", []byte("sixteen bytes or more")))
		client.dial = func(ctx context.Context, _ string) (net.Conn, error) { return b.host.Dial(ctx, a.Addr().String()) }
		_, _, errOfClient := client.Dial(g.Context(), wanted.String(), hello.Control)
		_, _, errOfPeer := b.Dial(g.Context(), wanted.String(), hello.Control)

		for who, err := range map[string]error{"a tool": errOfClient, "a peer": errOfPeer} {
			if err == nil || !strings.Contains(err.Error(), "a different peer") {
				g.Errorf("%s: %v, want a different peer", who, err)
			}
		}
	})
}

// Any member may dial back, so only the token shows which stream was asked for.
func TestDialBackNeedsItsToken(t *testing.T) {
	inMemory(t, func(g *group) {
		a := g.start("a", "203.0.113.1", "")
		kept := newConn(a.Network, "b", false, nil, nil)
		dialBack := func(token []byte) *Stream {
			ours, theirs := net.Pipe()
			s := a.NewStream(ours)
			go a.streams.acceptBack(s)
			theirs.Write(token)
			synctest.Wait()
			return s
		}

		var earlier []byte
		for range 2 {
			answered := make(chan net.Conn, 1)
			go func() {
				c, _ := a.streams.requestDialBack(g.Context(), kept)
				answered <- c
			}()
			token := (<-kept.out)[frameHead:]

			dialBack(make([]byte, tokenBytes))
			if earlier != nil {
				dialBack(earlier)
			}
			if want := dialBack(token); <-answered != net.Conn(want) {
				g.Error("a stream with a wrong or an earlier token is taken")
			}
			earlier = token
		}
	})
}

// Promise: hostile traffic.
func TestFrameIsBounded(t *testing.T) {
	for size, want := range map[int]error{maxBody: nil, maxBody + 1: errFrame} {
		frame := appendFrame(nil, framePacket, make([]byte, size))
		if _, _, err := readFrame(bytes.NewReader(frame)); !errors.Is(err, want) {
			t.Errorf("%d bytes: %v, want %v", size, err, want)
		}
	}
}

// Promise: hostile traffic.
func TestTunnelIsBounded(t *testing.T) {
	done := make(chan struct{})
	m := newMux(false, tunnelAddr("a"), tunnelAddr("b"), done, func(c net.Conn) {
		<-done
		c.Close()
	})
	defer m.shut()
	defer close(done)
	takes := func(id uint32, kind byte, body []byte) bool {
		return m.handle(kind, (&muxStream{id: id}).frame(kind, body)[frameHead:])
	}

	for i := range uint32(2*maxMuxed + 1) {
		if got, want := takes(2*i+1, frameOpen, nil), i < 2*maxMuxed; got != want {
			t.Fatalf("stream %d opens: %v, want %v", i, got, want)
		}
	}
	if !takes(1, frameData, make([]byte, streamWindow)) || takes(1, frameData, []byte{0}) {
		t.Errorf("a stream does not hold exactly its window of %d bytes", streamWindow)
	}
}

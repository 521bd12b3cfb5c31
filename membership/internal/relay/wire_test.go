package relay

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A reset connection tells only those who write.
type reset struct{ net.Conn }

func (reset) Write([]byte) (int, error) { return 0, syscall.ECONNRESET }

// The other end's host has ended the connection, also if that shows when something is sent.
func TestCut(t *testing.T) {
	conn, other := net.Pipe()
	defer other.Close()
	c := newConn(new(Network), "b", true, reset{conn}, nil)
	c.run()
	if !c.silence().cut {
		t.Error("a connection that was reset is said to be silent")
	}
}

func TestPacket(t *testing.T) {
	for _, p := range []packet{
		{hops: 3, to: netip.MustParseAddrPort("10.0.0.1:1"), from: netip.AddrPortFrom(VirtualAddr("b"), 65535), via: netip.MustParseAddrPort("10.0.0.2:7"), data: []byte("x")},
		{to: netip.AddrPortFrom(VirtualAddr("a"), 9), from: netip.MustParseAddrPort("[2001:db8::1]:2"), via: netip.MustParseAddrPort("[::1]:3"), data: []byte{}},
	} {
		got, err := parsePacket(p.appendTo(nil))
		if err != nil || !reflect.DeepEqual(got, p) {
			t.Errorf("got %+v, %v; want %+v", got, err, p)
		}
	}
}

// An address stands for one peer, and for none that can be dialed.
func TestVirtualAddr(t *testing.T) {
	if a := VirtualAddr("a"); !Virtual(a) || a == VirtualAddr("b") || a != VirtualAddr("a") {
		t.Errorf("a goes by %v, b by %v", a, VirtualAddr("b"))
	}
	for _, a := range []string{"127.0.0.1:1", "[::1]:1", "[fd00::1]:1", "host:1", ""} {
		if OnlyDialsOut(a) {
			t.Errorf("%q stands for a peer", a)
		}
	}
}

// Promise: hostile traffic.
func FuzzParsePacket(f *testing.F) {
	f.Add(packet{hops: 1, to: netip.MustParseAddrPort("10.0.0.1:1"), from: netip.AddrPortFrom(VirtualAddr("b"), 2), data: []byte("x")}.appendTo(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := parsePacket(b)
		if err != nil {
			return
		}
		if again, err := parsePacket(p.appendTo(nil)); err != nil || !reflect.DeepEqual(again, p) {
			t.Errorf("%+v becomes %+v, %v", p, again, err)
		}
	})
}

// Promise: hostile traffic.
func FuzzReadFrame(f *testing.F) {
	f.Add(appendFrame(nil, frameDialBack, []byte("token")))
	f.Add(appendFrame(nil, framePing, make([]byte, 1<<10)))
	f.Fuzz(func(t *testing.T, b []byte) {
		kind, body, err := readFrame(bytes.NewReader(b))
		if err == nil && !bytes.HasPrefix(b, appendFrame(nil, kind, body)) {
			t.Errorf("%q is read as kind %q with %q", b, kind, body)
		}
	})
}

// A meta is never too long, and what is left of it is true.
func TestMeta(t *testing.T) {
	long := strings.Repeat("x", 128)
	for _, through := range [][]string{nil, {"a"}, {"a", "b", "c"}, {long + "1", long + "2", long + "3", long + "4"}, {strings.Repeat("\x01", 128)}} {
		b := meta{Through: through}.encode()
		got := parseMeta(b)
		if len(b) > maxMeta || len(got.Through) > len(through) || !reflect.DeepEqual(got.Through, through[:len(got.Through)]) && len(got.Through) > 0 {
			t.Errorf("%q becomes %d bytes, and %q", through, len(b), got.Through)
		}
	}
}

// Promise: hostile traffic.
func FuzzParseMeta(f *testing.F) {
	f.Add(meta{Through: []string{"a", "b"}, Near: netip.MustParseAddrPort("192.168.1.2:7"), Site: netip.MustParseAddr("203.0.113.1")}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if n := len(parseMeta(b).encode()); n > maxMeta {
			t.Errorf("%q becomes a meta of %d bytes", b, n)
		}
	})
}

// Peers of other builds say and expect the same.
func TestWire(t *testing.T) {
	a, b, c := netip.MustParseAddrPort("192.168.1.2:7946"), netip.MustParseAddrPort("203.0.113.1:7946"), netip.AddrPortFrom(VirtualAddr("c"), 9)
	text := func(v any) string {
		b, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	for _, tt := range []struct{ what, got, want string }{
		{"virtual address", c.String(), "[fd72:696e:6772:f994:f3ac:3d87:2b60:4f9f]:9"},
		{"meta", string(meta{Through: []string{"a", "b"}, Near: a, Site: b.Addr()}.encode()), `{"l":["a","b"],"n":"192.168.1.2:7946","s":"203.0.113.1"}`},
		{"question", text(reachQuestion{At: a}), `{"at":"192.168.1.2:7946"}`},
		{"answer", text(reachAnswer{Self: b, Reached: a, Why: "w", Far: []netip.AddrPort{b}}), `{"self":"203.0.113.1:7946","reached":"192.168.1.2:7946","why":"w","far":["203.0.113.1:7946"]}`},
		{"short answer", text(reachAnswer{Self: b}), `{"self":"203.0.113.1:7946"}`},
		{"packet", hex.EncodeToString(packet{3, c, a, b, []byte("x")}.appendTo([]byte{forwarded})),
			"6603fd72696e6772f994f3ac3d872b604f9f000900000000000000000000ffffc0a801021f0a00000000000000000000ffffcb0071011f0a78"},
		{"frame", hex.EncodeToString(appendFrame(nil, framePing, []byte("12345678"))), "69000000083132333435363738"},
		{"deaths", text(Deaths{7, []string{"a"}}), `{"view":7,"dead":["a"]}`},
		{"frame of a stream", hex.EncodeToString((&muxStream{id: 3}).frame(frameData, []byte("x"))), "64000000050000000378"},
		{"silence", hex.EncodeToString(silence{heard: time.Now().Add(-time.Hour), cut: true}.encode()[:6]), "000000000036"},
		{"stream", hex.EncodeToString(appendAddr([]byte{askStream, 3}, a)), "720300000000000000000000ffffc0a801021f0a"},
		{"kinds", string([]byte{framePacket, frameDialBack, framePing, framePong, frameAsk, frameAnswer, frameDeaths, frameOpen, frameData, frameCredit, frameClose, askSilence}) + fmt.Sprint(relayed, relayRefused, relayNone, relayFull), "pcioatendwxs0 1 2 3"},
	} {
		if tt.got != tt.want {
			t.Errorf("%s: %s, want %s", tt.what, tt.got, tt.want)
		}
	}
}

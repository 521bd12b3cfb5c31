package rtc

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/pion/ice/v2"
	"github.com/pion/transport/v2"
	"github.com/ringrun/ringrun/bench/lab/labtest"
)

func TestOwnAddresses(t *testing.T) {
	var interfaces []*transport.Interface
	for _, prefixes := range []string{
		"127.0.0.1/8 ::1/128 2001:db8:9::1/128",
		"192.0.2.1/24 192.0.2.2/24 fe80::1/64 fd00::1/64 2001:db8::1/64",
		"10.0.0.1/8 2001:db8:1::1/64",
		"",
	} {
		i := transport.NewInterface(net.Interface{})
		for p := range strings.FieldsSeq(prefixes) {
			ip, n, _ := net.ParseCIDR(p)
			i.AddAddress(&net.IPNet{IP: ip, Mask: n.Mask})
		}
		interfaces = append(interfaces, i)
	}
	for local, want := range map[string]string{
		"":                "[]",
		"0.0.0.0":         "[]",
		"::":              "[]",
		"127.0.0.1":       "[127.0.0.1 ::1]",
		"127.0.0.2":       "[127.0.0.2]",
		"::1":             "[::1 127.0.0.1]",
		"192.0.2.2":       "[192.0.2.2 2001:db8::1 fd00::1]",
		"fd00::1":         "[fd00::1 192.0.2.1 192.0.2.2]",
		"::ffff:10.0.0.1": "[10.0.0.1 2001:db8:1::1]",
		"198.51.100.1":    "[198.51.100.1]",
	} {
		addr, _ := netip.ParseAddr(local)
		if got := fmt.Sprint(ownAddresses(addr, interfaces)); got != want {
			t.Errorf("ownAddresses(%q) = %s, want %s", local, got, want)
		}
	}
}

// A peer that is not bound offers all addresses of its host, and loopback too if it is asked to.
func TestAllAddresses(t *testing.T) {
	t.Parallel()
	if !labtest.OnHost(t) {
		return
	}

	unbound := func() netip.Addr { return netip.Addr{} }
	for epoch, withLoopback := range []bool{false, true} {
		w := newWire()
		a := w.peerWith(t, Config{ID: "a", Local: unbound, Loopback: withLoopback})
		b := w.peerWith(t, Config{ID: "b", Local: unbound, Loopback: withLoopback})
		from, to := pair(t, a, b, uint64(epoch+1), 0)
		send(t, from, 1, nil)
		recv(t, to)

		offer := from.(*link).conn.pc.LocalDescription().SDP
		if !strings.Contains(offer, " 198.18.") || strings.Contains(offer, " 127.0.0.1 ") != withLoopback {
			t.Errorf("with Loopback %v the offer is\n%s", withLoopback, offer)
		}
	}
}

// A peer that is bound to one address offers no other, though the system would reach the
// servers from another one.
func TestLocal(t *testing.T) {
	t.Parallel()
	const local = "127.0.0.2"
	socket, err := net.ListenPacket("udp4", local+":0")
	if err != nil {
		t.Skip(err)
	}
	socket.Close()
	w := newWire()
	cfg := Config{ID: "a", Servers: []Server{turnServer(t)}, Gather: patience, Local: func() netip.Addr { return netip.MustParseAddr(local) }}
	from, to := pair(t, w.peerWith(t, cfg), w.peer(t, "b"), 1, 0)
	send(t, from, 1, nil)
	recv(t, to)
	types := make(map[ice.CandidateType]bool)
	for line := range strings.Lines(from.(*link).conn.pc.LocalDescription().SDP) {
		text, ok := strings.CutPrefix(strings.TrimSpace(line), "a=candidate:")
		if !ok {
			continue
		}
		c, err := ice.UnmarshalCandidate(text)
		if err != nil {
			t.Fatal(err)
		}
		types[c.Type()] = true
		addr := c.Address()
		if c.Type() == ice.CandidateTypeRelay {
			addr = c.RelatedAddress().Address
		}
		if addr != local {
			t.Errorf("candidate %s, want only %s", c, local)
		}
	}
	if len(types) != 3 {
		t.Errorf("candidates of the types %v, want host, server reflexive and relay", types)
	}
}

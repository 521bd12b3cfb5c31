package relay

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/pion/stun"
)

// pair returns two ends: what one sends to the other comes from an address that a NAT has
// given it.
func pair(answers func(from netip.AddrPort, size int) bool) (a, b *stunEndpoint, outside netip.AddrPort) {
	outside = netip.MustParseAddrPort("203.0.113.7:4711")
	inside := netip.MustParseAddrPort("198.51.100.1:7946")
	a, b = &stunEndpoint{}, &stunEndpoint{answers: answers}
	a.send = func(p []byte, _ netip.AddrPort) { b.TakeSTUN(p, outside) }
	b.send = func(p []byte, _ netip.AddrPort) { a.TakeSTUN(p, inside) }
	return a, b, outside
}

func TestSTUN(t *testing.T) {
	sizes := make(chan int, 1)
	a, _, outside := pair(func(_ netip.AddrPort, size int) bool { sizes <- size; return true })
	seen, err := a.askSTUN(t.Context(), netip.MustParseAddrPort("198.51.100.1:7946"))
	if err != nil || seen != outside {
		t.Errorf("seen at %v, %v; want %v", seen, err, outside)
	}
	if size := <-sizes; size != longestAnswer {
		t.Errorf("the question has %d bytes, want %d", size, longestAnswer)
	}
}

// Who is not answered gives up with its context.
func TestNoSTUN(t *testing.T) {
	a, _, _ := pair(func(netip.AddrPort, int) bool { return false })
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if seen, err := a.askSTUN(ctx, netip.MustParseAddrPort("198.51.100.1:7946")); err == nil {
		t.Errorf("seen at %v, though nobody answers", seen)
	}
}

// No answer is longer than a fair question, whatever comes; other packets are left to others.
//
// Promise: hostile traffic.
func FuzzTakeSTUN(f *testing.F) {
	ask, err := stun.Build(stun.TransactionID, stun.BindingRequest)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(ask.Raw)
	f.Add([]byte("gossip"))
	six := netip.MustParseAddrPort("[2001:db8::1]:1")
	f.Fuzz(func(t *testing.T, b []byte) {
		e := &stunEndpoint{answers: func(_ netip.AddrPort, size int) bool { return size == len(b) }}
		e.send = func(p []byte, to netip.AddrPort) {
			if len(p) > longestAnswer || to != six {
				t.Errorf("%d bytes to %v", len(p), to)
			}
		}
		if e.TakeSTUN(b, six) != stun.IsMessage(b) {
			t.Errorf("%q is taken, or is not", b)
		}
	})
}

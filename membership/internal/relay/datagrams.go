package relay

import (
	"context"
	"net/netip"
	"sync"
	"time"
)

// Finding out whether UDP gets through to a peer. Firewalls often pass TCP alone, and gossip then sends its messages over
// streams as well. The test is a request of STUN, which needs both directions, so both ends come to the same result.

const (
	// retestInterval is how long the result of a test holds.
	retestInterval = 2 * time.Second
	// maxTested bounds the addresses whose results are kept.
	maxTested = 1 << 14
)

// datagramTests holds the results of the tests.
type datagramTests struct {
	mu      sync.Mutex
	results map[netip.AddrPort]datagramTest
	// lastFailed is the newest result. It stands for an address that has none yet, since hosts tend to have the same rules.
	lastFailed bool
}

type datagramTest struct {
	began  time.Time
	failed bool
}

// LosesDatagrams reports whether a packet for an address would go by UDP, and probably not arrive. It does not block: it
// returns what is known, and renews that in the background.
func (n *Network) LosesDatagrams(addr string) bool {
	to, err := netip.ParseAddrPort(addr)
	if err != nil || n.isOnThisHost(to) || n.outwards.Load() || n.routes.relayed(to) || n.nextHop(to) != nil {
		return false
	}

	tests := &n.datagrams
	tests.mu.Lock()
	defer tests.mu.Unlock()
	result, isKnown := tests.results[to]
	if !isKnown {
		result.failed = tests.lastFailed
	}
	if time.Since(result.began) > retestInterval && n.ctx.Err() == nil {
		tests.store(to, result.failed)
		n.running.Go(func() { n.testUDP(n.ctx, to, stunTimeout) })
	}
	return result.failed
}

func (n *Network) isOnThisHost(at netip.AddrPort) bool {
	return at.Addr().IsLoopback() || at.Addr() == n.Listens.Addr()
}

// testUDP reports whether the peer at an address answers a datagram in time, and records that.
func (n *Network) testUDP(ctx context.Context, at netip.AddrPort, patience time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	_, err := n.askSTUN(ctx, at)

	tests := &n.datagrams
	tests.mu.Lock()
	defer tests.mu.Unlock()
	tests.lastFailed = err != nil
	tests.store(at, err != nil)
	return err == nil
}

// store is called with mu held.
func (t *datagramTests) store(at netip.AddrPort, failed bool) {
	if t.results == nil || len(t.results) > maxTested {
		t.results = make(map[netip.AddrPort]datagramTest)
	}
	t.results[at] = datagramTest{time.Now(), failed}
}

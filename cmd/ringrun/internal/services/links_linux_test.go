package services

import "testing"

// firewall replaces the rules for a host's incoming packets.
func (h *host) firewall(rules string) {
	h.root("echo 'flush ruleset; table inet wall { chain in { type filter hook input priority 0; iif lo accept; " + rules + "; }; }' | nft -f -")
}

// Host c stops receiving the packets of b. It is left out, and returns through a.
//
// Promise: broken links.
func TestOneLinkFails(t *testing.T) {
	f := newFarm(newCluster(t))
	a, b, c := f.servers[0], f.servers[1], f.servers[2]
	l := f.train(f.laptop, "-H a,b,c")
	f.awaitGroup(a, b, c)

	c.firewall("ip saddr " + b.addr + " drop")
	await(t, l.notes, `ringrun: no link opens between p[12] \(192\.0\.2\.[34]\) and p[12] \(192\.0\.2\.[34]\)`)
	await(t, l.notes, `went on without this peer, because no link opens`)
	f.awaitGroup(a, b, c)

	f.release()
	l.ends(0, rightResult)
	f.checkResult(f.laptop, a, b, c)
}

// Host c loses the large packets of b. It stays out until they arrive again.
//
// Promise: broken links.
func TestLargePacketsAreLost(t *testing.T) {
	f := newFarm(newCluster(t))
	a, b, c := f.servers[0], f.servers[1], f.servers[2]
	l := f.train(f.laptop, "-H a,b,c")
	f.awaitGroup(a, b, c)

	c.firewall("ip saddr " + b.addr + " meta length > 1400 drop")
	a.replacesWorker() // the gradients may be small, so only a new ring notices
	await(t, l.notes, `ringrun: no link opens between .* large packets are lost`)
	f.awaitGroup(a, b)

	c.firewall("accept")
	f.awaitGroup(a, b, c)
	f.release()
	l.ends(0, rightResult)
	f.checkResult(f.laptop, a, b, c)
}

func TestFirstHostIsLostWithoutUDP(t *testing.T) {
	f := newFarm(newCluster(t))
	for _, h := range f.servers {
		h.firewall("meta l4proto udp drop")
	}
	l := f.train(f.laptop, "-H a,b,c")
	f.awaitGroup(f.servers...)
	await(t, l.notes, "by TCP, but not by UDP")

	others := f.servers[1:]
	f.servers[0].losePower()
	f.awaitGroup(others...)
	f.release()
	l.ends(0, rightResult)
	f.checkResult(f.laptop, others...)
}

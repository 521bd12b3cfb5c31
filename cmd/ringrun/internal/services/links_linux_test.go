package services

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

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

// resetsAfter makes a host reset each connection, apart from those of ssh, that has carried so many bytes.
func (h *host) resetsAfter(bytes int) {
	h.firewall(fmt.Sprintf("tcp dport != 22 ct bytes > %d reject with tcp reset", bytes))
}

// trainHeavily starts adder on all servers, with 2 MB in each step.
func (f *farm) trainHeavily(options string) launcher {
	for _, h := range f.servers {
		h.root("echo 1 >/proc/sys/net/netfilter/nf_conntrack_acct")
	}
	l := f.ringrun(f.laptop, fmt.Sprintf("-silence 4s -audit audit -H a,b,c %s adder %s 3 2000000", options, f.path("hold")))
	f.awaitGroup(f.servers...)
	return l
}

const keepsBreaking = `the link between p\d \(192\.0\.2\.\d\) and p\d \(192\.0\.2\.\d\) keeps breaking .*connection reset by peer`

// Host c resets its connections before a step is done. It stays out until that ends.
//
// Promise: broken links.
func TestLinksKeepBreaking(t *testing.T) {
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("needs nft")
	}
	f := newFarm(newMergeCluster(t))
	a, b, c := f.servers[0], f.servers[1], f.servers[2]
	l := f.trainHeavily("")

	c.resetsAfter(300_000)
	await(t, l.notes, "ringrun: "+keepsBreaking)
	f.awaitGroup(a, b)

	c.firewall("accept")
	f.awaitGroup(a, b, c)
	f.release()
	l.ends(0, "each sample was used 3 to 3 times")
	expect(t, f.laptop.run("ringrun audit audit"), "ok: every sample")
}

func TestBreakingLinksLeaveTooFewPeers(t *testing.T) {
	for option, end := range map[string]string{
		"-elastic-timeout": `-min-n requires at least 3 \(waited for 5s\); the link between .* keeps breaking`,
		"-pause-timeout":   `paused for 5s \(-pause-timeout\), because ` + keepsBreaking,
	} {
		t.Run(option, func(t *testing.T) {
			f := newFarm(newCluster(t))
			l := f.trainHeavily("-min-n 3 " + option + " 5s")

			f.servers[2].resetsAfter(300_000)
			l.ends(1, end)
		})
	}
}

func TestOccasionalResets(t *testing.T) {
	f := newFarm(newCluster(t))
	l := f.trainHeavily("")

	f.servers[2].resetsAfter(8_000_000)
	f.release()
	l.ends(0, `ringrun: the link between .*192\.0\.2\.4.* broke: connection reset by peer`, "each sample was used 3 to 3 times")
	if notes := l.notes(); strings.Count(notes, "the link between") > 1 || strings.Count(notes, "ringrun: view") > 2 {
		t.Error("the launcher has repeated itself, or a peer was left out")
	}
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

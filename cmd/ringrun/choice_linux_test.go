package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// newSlowAndFast returns two hosts with three networks. ssh takes the slowest, and only one of the others works:
//
//	eth0     10.77.N.2, through the router, at 40 Mbit/s
//	jumbo0   10.78.0.N, through a switch that drops their large packets
//	fast0    10.79.N.2, through the router, with a subnet for each host
func newSlowAndFast(t *testing.T) *network {
	t.Helper()
	n := newNetwork(t)
	if _, err := exec.LookPath("tc"); err != nil {
		t.Skip(err)
	}

	n.on("r", "link add switch up type bridge")
	for i, h := range []string{"a", "b"} {
		n.run("r", "tc", "qdisc", "add", "dev", "to"+h, "root", "tbf", "rate", "40mbit", "burst", "32kb", "latency", "20ms")

		n.on("r", fmt.Sprintf("link add jumbo%s up master switch type veth peer name jumbo0 mtu 9000 netns %s-%s", h, n.name, h))
		n.on(h, fmt.Sprintf("addr add 10.78.0.%d/24 dev jumbo0", i+1), "link set jumbo0 up")

		n.on("r", fmt.Sprintf("link add fast%s up type veth peer name fast0 netns %s-%s", h, n.name, h), fmt.Sprintf("addr add 10.79.%d.1/24 dev fast%s", i+1, h))
		n.on(h, fmt.Sprintf("addr add 10.79.%d.2/24 dev fast0", i+1), "link set fast0 up", fmt.Sprintf("route add 10.79.0.0/16 via 10.79.%d.1", i+1))
	}
	return n
}

// fastAddress matches the description of a host's address in the fast network.
func fastAddress(host int) string {
	return fmt.Sprintf(`10\.79\.%d\.2 \(fast0, measured [\d.]+ [MG]bit/s, against \d+ Mbit/s at 10\.77\.%[1]d\.2\)`, host)
}

// TestFastestWorkingNetwork checks that a run and doctor take the same network, and say why.
func TestFastestWorkingNetwork(t *testing.T) {
	parallel(t)
	s := newStage(t).withNetwork(newSlowAndFast(t))
	s.ringrun("-H", "a,b", workerProg(t), "-env").ends(0,
		`^ringrun: not using 10\.78\.0\.1 \(jumbo0\), 10\.78\.0\.2 \(jumbo0\): large packets are lost there`,
		`^ringrun: p1 reaches p0 at `+fastAddress(1)+`, p0 reaches p1 at `+fastAddress(2)+`$`,
		`^\[0\] RINGRUN_BIND=10\.79\.1\.2:0$`, `^\[1\] RINGRUN_BIND=10\.79\.2\.2:0$`)
	if !ringtest.InTier(ringtest.Full) {
		return
	}

	s.ringrun("doctor", "-H", "a,b").ends(0,
		`^  warn +b +network +a run uses `+fastAddress(2), `^  cause:  large packets are lost on the way to 10\.78\.0\.2 \(jumbo0\)`,
		`^  ok +a → b +path +TCP 10\.79\.1\.2 → 10\.79\.2\.2; also by `)
	s.ringrun("-network", "eth0", "-H", "a,b", workerProg(t), "-env").ends(0,
		`^ringrun: p1 reaches p0 at 10\.77\.1\.2 \(eth0\), p0 reaches p1 at 10\.77\.2\.2 \(eth0\)$`)
	s.ringrun("doctor", "-network", "jumbo0", "-H", "a,b").ends(1, `^  fail +a → b +MTU +1500 bytes, not 9000$`)
}

// TestLateHostIsMeasured begins on one host, whose agent takes part in the measurement while it has a worker.
// That worker then moves to the faster network.
func TestLateHostIsMeasured(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	parallel(t)
	n := newSlowAndFast(t)
	s := newStage(t).withNetwork(n)
	list := filepath.Join(s.dir, "hosts")
	writeFile(t, list, "a\n", 0o600)
	l := s.ringrun("-hosts-from", "cat "+list, trainerProg(t), "-steps", "1000000", "-leave")
	l.until(1, `^\[0\] step 1$`)

	writeFile(t, list, "a\nb\n", 0o600)
	l.until(1, `p0 was left out and is back|p0 joined`)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	s.start(n.command("a", self, "status")).ends(0, ` p0-\S+ .* 10\.79\.1\.2:`, ` p1-\S+ .* 10\.79\.2\.2:`)

	l.signal(syscall.SIGINT)
	l.ends(128+int(syscall.SIGINT),
		`^ringrun: not using 10\.78\.0\.2 \(jumbo0\): large packets are lost there`,
		`^ringrun: host b is reached at `+fastAddress(2)+`$`,
		`^ringrun: the workers of host a started before .* move from 10\.77\.1\.2 \(eth0\) to the better `+fastAddress(1))
}

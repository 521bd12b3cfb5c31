package services

import (
	"os"
	"path/filepath"
	"testing"
)

// installRingbench puts ringbench into the home folder of one host.
func installRingbench(h *host) {
	h.t.Helper()
	check(h.t, goBuild("CGO_ENABLED=0", filepath.Join(h.disk, "ada"), "../../../ringbench"))
	check(h.t, os.Chmod(filepath.Join(h.disk, "ada", "ringbench"), 0o755))
}

// Only the laptop has ringbench, and host c sends slowly.
func TestRingbenchNamesASlowHost(t *testing.T) {
	f := newFarm(newCluster(t))
	installRingbench(f.laptop)
	f.servers[2].root("tc qdisc add dev eth0 root tbf rate 20mbit burst 32kb latency 50ms")
	const blame = `is from c to [ab], and carries \d+ Mbit/s; host c has a slow link`

	f.laptop.login("./ringbench allreduce -H a,b,c -sizes 256K -rounds 1").ends(0,
		`^# 3 peers on a,b,c,`, `^# the slowest link `+blame, `^ +262144 .* 0 .* of the link's \d+ Mbit/s$`)

	f.laptop.login("./ringbench report -turns 1 -- -silence 20s -H a,b,c trainer -length 100000 -pause 20ms").ends(0,
		blame, `^ +2 .* 2 \(a,b\)$`, `^ +3 .* 3 \(a,b,c\)$`)

	// No host has this address.
	out := f.laptop.login("./ringbench report -- -H a,192.0.2.200 trainer").ends(1, `host 192\.0\.2\.200: .* Remedy: `)
	expectNo(t, out, "ms a step")
}

func TestRingbenchUnderSlurm(t *testing.T) {
	s := newSlurm(t, 2, defaultTimeout)
	installRingbench(s.host)
	const sweep = "./ringbench allreduce -sizes 1K -rounds 1 -min-time 1ms"

	s.submit("-N2 --exclusive", sweep).ends("COMPLETED", `^# 2 peers on n1,n2,`, `^# the slowest link is from n[12] to n[12]`)
	s.submit("-N2", "srun "+sweep).ends("COMPLETED", `each task measures only its own node`, `^# 2 peers on this machine`)
	s.submit("-N2 --exclusive", "./ringbench report -turns 1 -- -silence 20s trainer").ends("COMPLETED", `^ +2 .* 2 \(n1,n2\)$`)
}

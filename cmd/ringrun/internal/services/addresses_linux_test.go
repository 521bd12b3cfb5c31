package services

import (
	"os"
	"strings"
	"testing"
)

// renumber gives the name of a host another address, which the host takes when it boots.
func (h *host) renumber() {
	old := h.addr
	h.addr += "0"
	names := strings.Replace(readFile(h.t, h.path("hosts")), old+" ", h.addr+" ", 1)
	check(h.t, os.WriteFile(h.path("hosts"), []byte(names), 0o644))
}

// TestHostGetsAnotherAddress has two hosts, so that neither has a majority.
//
// Promise: survivors continue.
func TestHostGetsAnotherAddress(t *testing.T) {
	for _, when := range []string{"at a boot", "at a boot of the launcher's host", "while it runs"} {
		t.Run(when, func(t *testing.T) {
			const options = "-checkpoint saved -H a,b"
			f := newFarm(newCluster(t))
			a, b := f.servers[0], f.servers[1]
			origin := f.laptop
			if when == "at a boot of the launcher's host" {
				origin = b
			}
			f.train(origin, options)
			f.awaitGroup(a, b)

			b.renumber()
			if when == "while it runs" {
				b.root("ip addr flush dev eth0 && ip addr add " + b.addr + "/24 dev eth0")
			} else {
				b.losePower()
				f.reboot(b)
			}
			if origin == b {
				f.train(b, options)
			}
			f.awaitGroup(a, b)
			f.awaitGroup(a, b) // the first step may have been under way

			attached := f.ringrun(a, "attach")
			await(t, attached.output, `\[1\] line`)
			b.replacesWorker()
			f.awaitGroup(a, b)

			f.release()
			attached.ends(0)
			f.checkResult(a, a, b)
			f.checkOneRun(a)
		})
	}
}

// TestNamesakeProvesNoDeath gives the name of a host that is only cut off to a blank machine.
//
// Promise: one group.
func TestNamesakeProvesNoDeath(t *testing.T) {
	f := newFarm(newCluster(t))
	a, b := f.servers[0], f.servers[1]
	l := f.train(f.laptop, "-H a,b")
	f.awaitGroup(a, b)

	b.cutOff()
	names := strings.Replace(readFile(t, f.path("hosts")), b.addr+" b\n", "", 1)
	check(t, os.WriteFile(f.path("hosts"), []byte(names), 0o644))
	namesake := f.add("b", "blank")
	f.install(namesake)
	f.startSSHD(namesake)

	await(t, l.notes, "lost the agent on host b")
	await(t, l.notes, `training has been paused for|p1 was lost`)
	if strings.Contains(l.notes(), "p1 was lost") {
		t.Error("host a has continued without the first host b")
	}
}

package lab

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"

	"github.com/ringrun/ringrun/ring/slow"
)

// Pair makes two hosts with a line between them. They have no route to anything else, so name lookups fail at once.
// It needs the programs ip and tc.
//
// A line that has only a rate is left to the kernel, because this process cannot forward gigabits a second.
// Cut and Move do not work with the hosts of a pair.
func (n *Net) Pair(l slow.Line) ([]*Host, error) { return n.Hosts(2, l) }

// Hosts is Pair for any number of hosts. Among more than two, this process forwards all packets.
func (n *Net) Hosts(count int, l slow.Line) ([]*Host, error) {
	var hosts []*Host
	for range count {
		h, err := n.Internet.Site(Gate{}, l).Host()
		if err != nil {
			return nil, err
		}
		hosts = append(hosts, h)
	}

	if count == 2 && l.Rate > 0 && l.RTT == 0 && l.Loss == 0 {
		if err := cable(hosts[0], hosts[1], l.Rate); err != nil {
			return nil, err
		}
	}

	for _, h := range hosts {
		script := "ip route flush dev eth0"
		for _, other := range hosts {
			if other != h {
				script += fmt.Sprintf("; ip route add %v dev eth0", other.Addr)
			}
		}
		if err := h.configure("%s", script); err != nil {
			return nil, err
		}
	}
	return hosts, nil
}

// cable replaces the TUN devices of two hosts by the ends of a veth device, each of which sends so many bytes a second.
func cable(a, b *Host, rate float64) error {
	if err := b.configure("ip link delete eth0"); err != nil {
		return err
	}
	if err := a.configure("ip link delete eth0; ip link add eth0 type veth peer name eth0 netns %s", b.spacePath()); err != nil {
		return err
	}

	// The bucket must hold the largest packets of TCP, and make up for a timer that is a millisecond late.
	burst := max(128<<10, rate/1000)
	for _, h := range []*Host{a, b} {
		if err := h.configure("ip address add %v dev eth0; ip link set eth0 addrgenmode none; ip link set eth0 up", subnet(h.Addr)); err != nil {
			return err
		}
		if err := h.configure("tc qdisc add dev eth0 root tbf rate %.0fbit burst %.0f latency %v", 8*rate, burst, maxBacklog); err != nil {
			return err
		}
	}
	return nil
}

// configure runs shell commands in the network of the host.
func (h *Host) configure(format string, args ...any) error {
	script := fmt.Sprintf(format, args...)
	cmd := exec.Command("sh", "-ec", script)
	cmd.Env = append(os.Environ(), "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin")

	return h.Do(func() error {
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("lab: %s: %w: %s", script, err, bytes.TrimSpace(out))
		}
		return nil
	})
}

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
func (n *Net) Pair(l slow.Line) ([]*Host, error) {
	a, err := n.Internet.Site(Gate{}, l).Host()
	if err != nil {
		return nil, err
	}
	b, err := n.Internet.Site(Gate{}, l).Host()
	if err != nil {
		return nil, err
	}

	if l.Rate > 0 && l.RTT == 0 && l.Loss == 0 {
		if err := cable(a, b, l.Rate); err != nil {
			return nil, err
		}
	}

	pair := []*Host{a, b}
	for i, h := range pair {
		if err := h.configure("ip route flush dev eth0; ip route add %v dev eth0", pair[1-i].Addr); err != nil {
			return nil, err
		}
	}
	return pair, nil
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

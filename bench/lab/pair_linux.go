package lab

import (
	"bytes"
	"errors"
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

// Hosts is Pair for any number of hosts. Each has a line of its own to a switch.
func (n *Net) Hosts(count int, l slow.Line) ([]*Host, error) {
	var hosts []*Host
	for range count {
		h, err := n.Internet.Site(Gate{}, l).Host()
		if err != nil {
			return nil, err
		}
		hosts = append(hosts, h)
	}

	if count > 1 && l.Rate > 0 && l.RTT == 0 && l.Loss == 0 {
		if err := n.wire(hosts, l.Rate); err != nil {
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

// wire replaces the TUN devices of the hosts by cables. Two hosts are connected directly, and more through a switch.
func (n *Net) wire(hosts []*Host, rate float64) error {
	for _, h := range hosts {
		if err := h.configure("ip link delete eth0"); err != nil {
			return err
		}
	}

	var err error
	if len(hosts) == 2 {
		err = cable(hosts[0], "eth0", hosts[1], rate)
	} else {
		err = n.plugIntoSwitch(hosts, rate)
	}
	if err != nil {
		return err
	}

	for _, h := range hosts {
		if err := h.configure("ip address add %v dev eth0", subnet(h.Addr)); err != nil {
			return err
		}
	}
	return nil
}

// plugIntoSwitch makes a further host that is a switch, with a cable to each of the others.
func (n *Net) plugIntoSwitch(hosts []*Host, rate float64) error {
	hub, err := n.Internet.Site(Gate{}, slow.Line{}).Host()
	if err != nil {
		return err
	}
	if err := hub.configure("ip link delete eth0; ip link add switch type bridge; ip link set switch addrgenmode none up"); err != nil {
		return err
	}

	for i, h := range hosts {
		port := fmt.Sprint("port", i)
		if err := cable(hub, port, h, rate); err != nil {
			return err
		}
		if err := hub.configure("ip link set %s master switch", port); err != nil {
			return err
		}
	}
	return nil
}

// cable connects a new device of host a with a new eth0 of host b. Each end sends so many bytes a second.
func cable(a *Host, device string, b *Host, rate float64) error {
	if err := a.configure("ip link add %s type veth peer name eth0 netns %s", device, b.spacePath()); err != nil {
		return err
	}

	// The bucket must hold the largest packets of TCP, and make up for a timer that is a millisecond late.
	burst := max(128<<10, rate/1000)
	const script = "ip link set %[1]s addrgenmode none; ip link set %[1]s up; tc qdisc add dev %[1]s root tbf rate %.0[2]fbit burst %.0[3]f latency %[4]v"
	return errors.Join(a.configure(script, device, 8*rate, burst, maxBacklog), b.configure(script, "eth0", 8*rate, burst, maxBacklog))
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

package jobs

import (
	"context"
	"net"
	"os"
	"slices"
)

// Which of a job's hosts this one is. Its name cannot tell: hosts from one image share theirs, and with it often
// /etc/machine-id, and a host may be renamed. Its disk cannot either, since hosts may share their home folder.

// Hardware returns the address of this host's first network card, or "". It outlasts a new name, and most reboots.
func Hardware() string {
	all, _ := net.Interfaces() // after an error the name must do
	for _, card := range all {
		if card.Flags&net.FlagUp != 0 && len(card.HardwareAddr) >= 6 {
			return card.HardwareAddr.String()
		}
	}
	return ""
}

// A Machine is what this host knows of its own part in a job.
type Machine struct {
	Name     string
	Hardware string
	Posts    []string // the labels of the hosts whose posts are on its disk
	Agents   []string // of those whose agents run on it
}

// ThisMachine describes this host.
func (c Charter) ThisMachine(ctx context.Context) Machine {
	m := Machine{Hardware: Hardware()}
	m.Name, _ = os.Hostname()

	for _, h := range c.Hosts {
		dir, err := c.postFolder(h.Label)
		if err != nil || !slices.Contains(c.posts(), dir) {
			continue
		}
		m.Posts = append(m.Posts, h.Label)

		if conn, _, err := c.call(ctx, dir); err == nil {
			conn.Close()
			m.Agents = append(m.Agents, h.Label)
		}
	}
	return m
}

// Is reports whether the machine is a certain host of a job.
func (m Machine) Is(h Host, c Charter) bool {
	switch {
	case !slices.Contains(m.Posts, h.Label):
		return false
	case slices.Contains(m.Agents, h.Label), h.Hardware != "" && h.Hardware == m.Hardware:
		return true
	}

	isNamesake := func(other Host) bool {
		return other.Name != h.Name && other.Machine == h.Machine && slices.Contains(m.Posts, other.Label)
	}
	return h.Machine == m.Name && !slices.ContainsFunc(c.Hosts, isNamesake)
}

// IsOrigin reports whether the job's first launcher was started on the machine.
func (m Machine) IsOrigin(c Charter) bool {
	if i := slices.IndexFunc(c.Hosts, func(h Host) bool { return h.IsOrigin }); i >= 0 {
		return m.Is(c.Hosts[i], c)
	}

	if c.OriginHardware != "" && c.OriginHardware == m.Hardware {
		return true
	}
	return c.Origin == m.Name && !slices.ContainsFunc(c.Hosts, func(h Host) bool { return m.Is(h, c) })
}

// Package network chooses, for each host of a run, the address at which the other hosts reach it. The launcher calls
// [Choose] for its first hosts and for each later one, and so does ringrun doctor.
//
// Names, subnets and drivers are no guide: /etc/hosts may map a host to 127.0.1.1, container bridges have the same
// address everywhere, each rack may have its own subnet, and Linux reports 10 Gbit/s for any VPN. So the hosts' agents
// measure, in three stages. The last two are only for hosts that still have several addresses to choose from:
//
//  1. Every host dials all addresses of the others.
//  2. Every host sends one packet of full size to each of them, and back.
//  3. The host's predecessor in the ring sends bulk data to each.
//
// survey.go has these stages, rule.go the choice from their results, and choice.go its description for the user.
package network

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
)

// A Host takes part in a measurement.
type Host struct {
	Conn *agent.Conn

	// Addresses are those to choose from; see Allowed. A host without any only sends to the others.
	Addresses []paths.Address

	// InUse is the address that the run has already chosen for a host without Addresses, if any.
	InUse netip.Addr

	// Port is where the host listens for the measurement, since a firewall may open no other. If it is 0 or taken,
	// the system picks one.
	Port int
}

// Allowed returns the addresses of a host that -network allows, including those of a router through which ssh has
// reached it. all are the hosts of the run. It is an error if the filter allows none.
func Allowed(c *agent.Conn, all []*agent.Conn, filter paths.Filter) ([]paths.Address, error) {
	known := slices.Clone(c.Addresses)
	for _, text := range append(c.Reached(all), c.Host.Address()) {
		ip, err := netip.ParseAddr(text)
		if err != nil || !ip.IsGlobalUnicast() {
			continue
		}
		ip = ip.Unmap()
		if i := slices.IndexFunc(known, func(a paths.Address) bool { return a.IP == ip }); i >= 0 {
			known[i].SSH = true
		} else if !c.Host.Local || text == c.Host.Address() {
			known = append(known, paths.Address{IP: ip, SSH: true})
		}
	}

	var allowed []paths.Address
	var names []string
	for _, a := range known {
		names = append(names, a.String())
		if filter.Lets(a) {
			allowed = append(allowed, a)
		}
	}
	if len(allowed) == 0 && !filter.Empty() {
		return nil, fmt.Errorf("host %s has no address that matches -network; it has %s", c.Host.Name, strings.Join(names, ", "))
	}
	return allowed, nil
}

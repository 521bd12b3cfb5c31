package network

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/cluster"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
)

// A Choice is the result of Choose for one host. Except for Host and Err, it means nothing for a host without Addresses.
type Choice struct {
	// Host is the name of the host.
	Host string
	// Address is the best one, even if no host has reached it; see IsReached.
	Address paths.Address
	// Err is set if the host's agent has failed.
	Err error

	survey survey
	host   int
	best   *candidate
	good   []*candidate // best, and those that are about as good
}

// IsReached reports whether any other host has reached the address.
func (c Choice) IsReached() bool { return c.best != nil && c.best.reached() > 0 }

// Beats reports whether the address has proved better than another of the same host.
func (c Choice) Beats(other netip.Addr) bool {
	return find(c.survey[c.host].candidates, other) != nil && find(c.good, other) == nil
}

// String returns the address. If speeds were measured, it adds the address's and that of the best alternative.
func (c Choice) String() string {
	var rival *candidate
	for _, other := range c.survey[c.host].candidates {
		if other != c.best && len(other.rates) > 0 && (rival == nil || c.speed(other) > c.speed(rival)) {
			rival = other
		}
	}
	if rival == nil {
		return c.Address.String()
	}

	relation := "against"
	if slices.Contains(c.good, rival) {
		relation = "not clearly different from"
	}
	return fmt.Sprintf("%s (%s, measured %s, %s %s at %s)", c.Address.IP, cmp.Or(c.Address.Iface, "a router"),
		cluster.FormatRate(c.speed(c.best)), relation, cluster.FormatRate(c.speed(rival)), rival.IP)
}

// speed returns the rate by which a candidate was judged: that of the slowest link in its network.
func (c Choice) speed(of *candidate) float64 { return c.survey.slowestLink(of, slices.Max) }

// Unreached names the hosts that do not reach the address, or returns "".
func (c Choice) Unreached() string { return c.senders(func(p path) bool { return !p.Reached }) }

// Losing names the hosts that reach the address but lose large packets on the way, or returns "".
func (c Choice) Losing() string { return c.senders(func(p path) bool { return p.losesPackets }) }

func (c Choice) senders(matches func(path) bool) string {
	var names []string
	for _, i := range c.best.senders(matches) {
		names = append(names, c.survey[i].name)
	}
	return console.Few(names)
}

// Lossy returns the other addresses of the host to which large packets are lost.
func (c Choice) Lossy() (addresses []string) {
	for _, other := range c.survey[c.host].candidates {
		if other != c.best && other.working() < other.reached() {
			addresses = append(addresses, other.String())
		}
	}
	return addresses
}

// Failures lists why the attempts to reach the host have failed.
func (c Choice) Failures() string {
	var parts []string
	for _, each := range c.survey[c.host].candidates {
		for _, p := range each.paths {
			if part := each.String() + ": " + p.Why; !p.Reached && !slices.Contains(parts, part) {
				parts = append(parts, part)
			}
		}
	}
	return strings.Join(parts, ", ")
}

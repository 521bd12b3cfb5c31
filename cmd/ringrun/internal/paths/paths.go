// Package paths lists the addresses of a host, and tests at which of them other hosts reach it.
//
// Every host listens, and every other host dials all of its addresses:
//
//	launcher          host a                    host b
//	  Listen  ──────▶ listens, lists addresses
//	  Listen  ──────────────────────────────────▶ the same
//	  Try b   ──────▶ dials all addresses of b ─▶ replies with its name
//	  Try a   ──────────────────────────────────▶ dials all addresses of a
//	  Close   ──────▶                           ▶
package paths

import (
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
)

// A Token is the secret that the hosts of a run share, or the random name of one of them.
type Token [16]byte

// An Address is an IP address of a host, or of a router that forwards to it.
type Address struct {
	IP    netip.Addr `json:"ip"`
	Bits  int        `json:"bits,omitempty"`  // the prefix length of its network
	Iface string     `json:"iface,omitempty"` // "": the address is a router's
	SSH   bool       `json:"ssh,omitempty"`   // the ssh connection uses this address
}

// String returns the address and the interface.
func (a Address) String() string {
	if a.Iface == "" {
		return a.IP.String()
	}
	return a.IP.String() + " (" + a.Iface + ")"
}

// maxOwn is how many addresses of a host are tried.
const maxOwn = 16

// Own returns the addresses of this host that others may be able to reach; loopback if there are none.
func Own() ([]Address, error) {
	own, err := reach.Own()
	if err != nil {
		return nil, err
	}
	var all []Address
	for _, a := range own {
		if a.Linked && len(all) < maxOwn {
			all = append(all, Address{IP: a.Addr().Unmap(), Bits: a.Bits(), Iface: a.Iface})
		}
	}
	if len(all) == 0 { // others may be on this host, too
		all = []Address{{IP: netip.AddrFrom4([4]byte{127, 0, 0, 1}), Bits: 8, Iface: "loopback"}}
	}
	return all, nil
}

// A Filter is the value of -network: the subnets and interfaces that a run may use. An empty Filter allows all.
type Filter struct {
	Prefixes []netip.Prefix `json:"prefixes,omitempty"`
	Ifaces   []string       `json:"ifaces,omitempty"`
}

// Set parses a list of subnets, addresses and interfaces, such as "10.1.0.0/16,eth1".
func (f *Filter) Set(list string) error {
	*f = Filter{}
	for s := range strings.SplitSeq(list, ",") {
		s = strings.TrimSpace(s)
		if p, err := netip.ParsePrefix(s); err == nil {
			f.Prefixes = append(f.Prefixes, p.Masked())
		} else if a, err := netip.ParseAddr(s); err == nil {
			f.Prefixes = append(f.Prefixes, netip.PrefixFrom(a, a.BitLen()))
		} else if s == "" || strings.ContainsAny(s, "/ ") {
			return &net.ParseError{Type: "network, as in 10.1.0.0/16, or interface", Text: s}
		} else {
			f.Ifaces = append(f.Ifaces, s)
		}
	}
	return nil
}

func (f *Filter) String() string { return "" }

// Empty reports whether the filter allows every address.
func (f Filter) Empty() bool { return len(f.Prefixes)+len(f.Ifaces) == 0 }

// Lets reports whether the filter allows an address.
func (f Filter) Lets(a Address) bool {
	return f.Empty() || slices.Contains(f.Ifaces, a.Iface) ||
		slices.ContainsFunc(f.Prefixes, func(p netip.Prefix) bool { return p.Contains(a.IP) })
}

// Package paths chooses, for each host of a run, the address at which the other hosts reach it.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// Names of interfaces and hosts are no guide: /etc/hosts may map a host to 127.0.1.1, container bridges have
// the same address everywhere, and a network may be down. So every host listens, every other host dials all
// of its addresses, and [Choose] picks among those that work:
//
//	launcher          host a                    host b
//	  Listen  ──────▶ listens, lists addresses
//	  Listen  ──────────────────────────────────▶ the same
//	  Try b   ──────▶ dials all addresses of b ─▶ replies with its name
//	  Try a   ──────────────────────────────────▶ dials all addresses of a
//	  Close   ──────▶                           ▶
package paths

import (
	"cmp"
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
	Mbits int        `json:"mbits,omitempty"` // the interface's speed; 0 is unknown
	SSH   bool       `json:"ssh,omitempty"`   // the ssh connection uses this address
}

// String returns the address and the interface.
func (a Address) String() string {
	if a.Iface == "" {
		return a.IP.String()
	}
	return a.IP.String() + " (" + a.Iface + ")"
}

func (a Address) network() netip.Prefix {
	p, err := a.IP.Prefix(a.Bits)
	if err != nil || a.Iface == "" {
		return netip.Prefix{}
	}
	return p
}

// A Host has the addresses of a host, and the results of the other hosts' attempts to dial them.
type Host struct {
	Addresses []Address
	Tries     [][]Result // by dialing host, then by address; empty: that host dialed none
}

// reachedBy counts the hosts that have reached an address.
func (h Host) reachedBy(address int) (n int) {
	for _, results := range h.Tries {
		if address < len(results) && results[address].Reached {
			n++
		}
	}
	return n
}

// unknownMbits is the speed assumed for interfaces that report none, mostly virtual ones.
const unknownMbits = 1000

// A network is the score of a subnet over all hosts, so that they all prefer the same one.
type network struct {
	hosts int // hosts with an address in it that all others reach
	ssh   int // those of them that ssh reaches in it
	mbits int // the speed of the slowest of them
}

// Choose returns for each host the index of the address that the others should use, or -1 if none reaches it.
// It prefers, in this order: the address that most hosts reach; the subnet that serves most hosts; the fastest
// subnet; the subnet and address that ssh uses; IPv4.
func Choose(hosts []Host) []int {
	networks := scoreNetworks(hosts)
	choice := make([]int, len(hosts))
	for i, h := range hosts {
		order := make([]int, len(h.Addresses))
		for a := range order {
			order[a] = a
		}
		slices.SortStableFunc(order, func(x, y int) int {
			a, b := h.Addresses[x], h.Addresses[y]
			m, n := networks[a.network()], networks[b.network()]
			return cmp.Or(
				cmp.Compare(h.reachedBy(y), h.reachedBy(x)),
				cmp.Compare(n.hosts, m.hosts),
				cmp.Compare(n.mbits, m.mbits),
				cmp.Compare(n.ssh, m.ssh),
				prefer(a.SSH, b.SSH),
				prefer(a.IP.Is4(), b.IP.Is4()),
			)
		})
		choice[i] = -1
		if len(order) > 0 && (len(hosts) == 1 || h.reachedBy(order[0]) > 0) {
			choice[i] = order[0]
		}
	}
	return choice
}

func prefer(x, y bool) int {
	switch {
	case x == y:
		return 0
	case x:
		return -1
	}
	return 1
}

func scoreNetworks(hosts []Host) map[netip.Prefix]network {
	networks := map[netip.Prefix]network{}
	for _, h := range hosts {
		best := map[netip.Prefix]network{} // a host counts once, however many addresses it has
		for a, addr := range h.Addresses {
			p := addr.network()
			if !p.IsValid() || h.reachedBy(a) < len(hosts)-1 {
				continue
			}
			n := network{hosts: 1, mbits: cmp.Or(addr.Mbits, unknownMbits)}
			if addr.SSH || best[p].ssh > 0 {
				n.ssh = 1
			}
			n.mbits = max(n.mbits, best[p].mbits)
			best[p] = n
		}
		for p, n := range best {
			all, seen := networks[p]
			if !seen {
				all.mbits = n.mbits
			}
			networks[p] = network{hosts: all.hosts + 1, ssh: all.ssh + n.ssh, mbits: min(all.mbits, n.mbits)}
		}
	}
	return networks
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
			all = append(all, Address{IP: a.Addr().Unmap(), Bits: a.Bits(), Iface: a.Iface, Mbits: a.Mbits})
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

// ParseFilter parses a list as Set does.
//
// Deprecated: use Filter.Set.
func ParseFilter(list string) (f Filter, err error) {
	err = f.Set(list)
	return f, err
}

// Empty reports whether the filter allows every address.
func (f Filter) Empty() bool { return len(f.Prefixes)+len(f.Ifaces) == 0 }

// Lets reports whether the filter allows an address.
func (f Filter) Lets(a Address) bool {
	return f.Empty() || slices.Contains(f.Ifaces, a.Iface) ||
		slices.ContainsFunc(f.Prefixes, func(p netip.Prefix) bool { return p.Contains(a.IP) })
}

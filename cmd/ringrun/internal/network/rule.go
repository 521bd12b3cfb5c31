package network

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
)

// The choice among the addresses of a host, without I/O. Each criterion decides only where the earlier ones tie:
//
//  1. Most hosts exchange full packets with the address; then, most reach it at all.
//  2. Its network serves most of the other hosts too.
//  3. Its network is not clearly slower than another.
//  4. It is the host's own and not a router's; ssh uses it; it is IPv4; the host lists it first.
//
// The network of an address is that address, and those from which the other hosts send to it. Judging whole networks
// makes all hosts choose alike. That matters because a peer sends gossip from its own address, and a kernel that filters
// by the reverse path drops it on another network.

// A survey holds the results of a measurement, by host.
type survey []surveyed

// A surveyed is the part of a survey about one host.
type surveyed struct {
	name       string
	inUse      netip.Addr // see Host
	candidates []*candidate
	err        error // of its agent, which is then asked nothing more
}

// A candidate is an address with the results of measuring it.
type candidate struct {
	paths.Address
	paths []path    // from each host that has dialed it
	rates []float64 // samples in bytes/s, in ascending order
}

// A path is what one host has found on its way to a candidate.
type path struct {
	paths.Result
	from         int        // the index of that host
	source       netip.Addr // its own address; invalid before the second stage
	losesPackets bool
}

func (p path) works() bool { return p.Reached && !p.losesPackets }

// clearly is how many times as fast a network must be to count as faster.
const clearly = 1.5

// choose returns the choice for each host.
func (s survey) choose() []Choice {
	choices := make([]Choice, len(s))
	for i, finalists := range s.finalists() {
		h := s[i]
		choices[i] = Choice{Host: h.name, Err: h.err, survey: s, host: i, good: s.fastest(finalists)}
		if len(h.candidates) > 0 {
			choices[i].best = slices.MinFunc(choices[i].good, byHabit)
			choices[i].Address = choices[i].best.Address
		}
	}
	return choices
}

// finalists applies the first two criteria. It returns, by host, the candidates among which speed decides.
func (s survey) finalists() [][]*candidate {
	reachable := make([][]*candidate, len(s))
	for i, h := range s {
		reachable[i] = highest(highest(h.candidates, (*candidate).working), (*candidate).reached)
	}

	// A host is served by the address that it sends from, unless it has a better one.
	served := func(c *candidate) (n int) {
		for _, p := range c.paths {
			if p.source.IsValid() && (p.source == s[p.from].inUse || find(reachable[p.from], p.source) != nil) {
				n++
			}
		}
		return n
	}
	finalists := make([][]*candidate, len(s))
	for i := range s {
		finalists[i] = highest(reachable[i], served)
	}
	return finalists
}

// fastest returns the candidates whose networks are not clearly slower than that of another.
//
// Noise makes a sample slower, never faster. So a network is out only if even its best sample is clearly slower than the
// median of another, and noise can hardly decide between equal networks.
func (s survey) fastest(all []*candidate) []*candidate {
	var bar float64
	for _, c := range all {
		bar = max(bar, s.slowestLink(c, median)/clearly)
	}
	return slices.DeleteFunc(slices.Clone(all), func(c *candidate) bool { return s.slowestLink(c, slices.Max) < bar })
}

// slowestLink returns the lowest rate in the network of c, which limits a ring there, or 0 if c has no samples. rate
// reduces the samples of one address to a number.
func (s survey) slowestLink(c *candidate, rate func([]float64) float64) float64 {
	if len(c.rates) == 0 {
		return 0
	}

	slowest := rate(c.rates)
	for _, p := range c.paths {
		if other := find(s[p.from].candidates, p.source); other != nil && len(other.rates) > 0 {
			slowest = min(slowest, rate(other.rates))
		}
	}
	return slowest
}

func median(sorted []float64) float64 { return sorted[len(sorted)/2] }

// byHabit orders equally good candidates by properties that no measurement changes. A router's address comes last
// because clouds charge for the traffic to it.
func byHabit(a, b *candidate) int {
	return cmp.Or(trueFirst(a.Iface != "", b.Iface != ""), trueFirst(a.SSH, b.SSH), trueFirst(a.IP.Is4(), b.IP.Is4()))
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// highest returns the candidates with the highest count.
func highest(all []*candidate, count func(*candidate) int) []*candidate {
	most := 0
	for _, c := range all {
		most = max(most, count(c))
	}
	return slices.DeleteFunc(slices.Clone(all), func(c *candidate) bool { return count(c) < most })
}

// find returns the candidate with this address, or nil.
func find(all []*candidate, ip netip.Addr) *candidate {
	if i := slices.IndexFunc(all, func(c *candidate) bool { return c.IP == ip }); i >= 0 {
		return all[i]
	}
	return nil
}

// working counts the hosts that reach c, and lose no full packets on the way.
func (c *candidate) working() int { return len(c.senders(path.works)) }

// reached counts the hosts that reach c.
func (c *candidate) reached() int { return len(c.senders(func(p path) bool { return p.Reached })) }

// senders returns the hosts whose paths to c match, in ascending order.
func (c *candidate) senders(matches func(path) bool) (hosts []int) {
	for _, p := range c.paths {
		if matches(p) {
			hosts = append(hosts, p.from)
		}
	}
	return hosts
}

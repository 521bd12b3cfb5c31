package doctor

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/cluster"
)

// JudgePair turns the results of a Probe from one host to another into findings: whether TCP and UDP get
// through and why not, the MTU, and the speed. It does no I/O.
func JudgePair(q Pair) []Finding {
	p := &checklist{host: q.From, to: q.To}
	if len(q.Ways) == 0 {
		p.add(Fail, "path", q.To+" has no address that another host could use", "bring up its network", "no address")
		return p.findings
	}
	w := q.Ways[0]
	if w.TCP != Reached {
		p.unreached(q, w)
		return p.findings
	}
	if q.SameMemory() {
		p.ok("path", "shared memory: both names refer to the same host")
	} else {
		p.ok("path", "TCP %s → %s%s", w.From, w.Addr, otherAddrs(q))
	}
	if p.checkUDP(q, w) {
		p.mtu(w)
	}
	if w.Stalled {
		p.stalled(w)
		return p.findings
	}
	p.speed(q, w)
	return p.findings
}

const (
	slowRTT  = 10 * time.Millisecond
	slowRate = 12.5e6 // bytes/s: 100 Mbit/s
	lopsided = 4      // speed ratio between the two directions
	smallMTU = 1280   // a smaller MTU is a warning
)

// A Pair holds the results of probing host To from host From.
type Pair struct {
	From, To  string
	FromFacts Facts
	ToFacts   Facts
	Ways      []Way   // the first is the one that peers use
	Back      float64 // bytes/s in the opposite direction; 0 if unknown
}

// SameMemory reports whether peers on both hosts share memory.
func (q Pair) SameMemory() bool { return q.FromFacts.Same != "" && q.FromFacts.Same == q.ToFacts.Same }

// otherAddrs describes which of the addresses that peers do not use were reached.
func otherAddrs(q Pair) string {
	var works, fails []string
	for _, w := range q.Ways[1:] {
		switch {
		case slices.Contains(q.FromFacts.Addrs, w.Addr): // both hosts have it, e.g. a container bridge
			fails = append(fails, w.Addr+" (both have it)")
		case w.TCP == Reached:
			works = append(works, w.Addr)
		default:
			fails = append(fails, fmt.Sprintf("%s (%s)", w.Addr, w.TCP))
		}
	}
	text := ""
	if len(works) > 0 {
		text += "; also by " + strings.Join(works, ", ")
	}
	if len(fails) > 0 {
		text += "; not by " + strings.Join(fails, ", ")
	}
	return text
}

func (p *checklist) unreached(q Pair, w Way) {
	for _, other := range q.Ways[1:] {
		if other.TCP == Reached && !slices.Contains(q.FromFacts.Addrs, other.Addr) {
			p.add(Fail, "path", fmt.Sprintf("peers on %s use an address that %s does not reach: %s", q.To, q.From, because(q, w)),
				fmt.Sprintf("%s reaches %s at %s, which is no better for the other hosts: give all hosts a common network", q.From, q.To, other.Addr), "%s: %s", w.Addr, w.Said)
			return
		}
	}
	p.add(Fail, "path", because(q, w), remedy(q, w), "%s: %s", w.Addr, w.Said)
}

// because returns why an address was not reached. The host is known to listen there: its agent
// reported so.
func because(q Pair, w Way) string {
	switch {
	case net.ParseIP(w.Addr).IsLoopback():
		return fmt.Sprintf("%s is known only by a loopback address, which other hosts cannot reach", q.To)
	case slices.Contains(q.FromFacts.Addrs, w.Addr):
		return fmt.Sprintf("both hosts have the address %s, so packets that %s sends to it never leave that host", w.Addr, q.From)
	case w.TCP == Refused:
		return fmt.Sprintf("a firewall rejects the connection, or %s is also the address of another host, since %s does listen on that port", w.Addr, q.To)
	case w.TCP == Silent:
		return "a firewall silently drops the packets or the replies"
	case w.TCP == Unreachable:
		return fmt.Sprintf("%s or a router has no route to that address, a firewall reports it as unreachable, or the host does not answer on its network", q.From)
	case w.TCP == Prohibited:
		return "a firewall forbids it, on " + q.From + " itself or on the way"
	case w.TCP == Stranger && w.Who != "":
		return fmt.Sprintf("at that address %s answers instead: two hosts have the same address", w.Who)
	case w.TCP == Stranger:
		return "something else answers at that address: two hosts have the same one, or there is a proxy in between"
	}
	return "the operating system reports a connection error"
}

func remedy(q Pair, w Way) string {
	ports := cmp.Or(q.ToFacts.Ports, "1024-65535")
	switch {
	case net.ParseIP(w.Addr).IsLoopback():
		return "name the hosts in -H by addresses of their network"
	case slices.Contains(q.FromFacts.Addrs, w.Addr):
		return "give each host an address of its own, or name them in -H by addresses that differ"
	case w.TCP == Unreachable:
		return fmt.Sprintf("check ip route get %s on %s, and ip addr on %s", w.Addr, q.From, q.To)
	case w.TCP == Stranger:
		return "give each host an address of its own; ip neigh on " + q.From + " shows which machine answers"
	}
	return fmt.Sprintf("let TCP and UDP from %s to ports %s of %s pass (nft list ruleset, iptables -L, security groups of the cloud)", q.From, ports, q.To)
}

// checkUDP reports whether datagrams arrive, and adds a failure if not.
func (p *checklist) checkUDP(q Pair, w Way) bool {
	if w.UDP == Reached {
		return true
	}
	p.add(Fail, "UDP", fmt.Sprintf("TCP reaches %s and UDP does not (%s): a firewall lets only TCP pass, and gossip between peers needs both", w.Addr, w.UDP),
		remedy(q, w), "%s: %s", w.Addr, w.UDP)
	return false
}

func (p *checklist) mtu(w Way) {
	m := w.MTU
	switch {
	case m.Believed == 0:
	case m.Passes == m.Believed && m.Passes < smallMTU:
		p.add(Warn, "MTU", "packets are very small, so their overhead is high", "raise the MTU of the interface: ip link set DEV mtu 1500", "%d bytes", m.Passes)
	case m.Passes == m.Believed:
		p.ok("MTU", "%d bytes", m.Passes)
	case m.Passes == 0:
		p.add(Fail, "MTU", fmt.Sprintf("no large packet arrives, although the interface's MTU is %d bytes, and no ICMP error reports the loss: a black hole", m.Believed),
			"let ICMP (type 3 code 4; ICMPv6 type 2) pass on the way, or set the MTU of the interface lower: ip link set DEV mtu 1280", "not even %d bytes", packetSizes[0])
	default:
		p.add(Fail, "MTU", fmt.Sprintf("packets of more than %d bytes are lost silently, although the interface's MTU is %d: the path has a tunnel, "+
			"and a firewall that drops ICMP", m.Passes, m.Believed),
			fmt.Sprintf("ip link set DEV mtu %d on both hosts, or let ICMP (type 3 code 4; ICMPv6 type 2) pass on the way", m.Passes), "%d bytes, not %d", m.Passes, m.Believed)
	}
}

// stalled blames the MTU for a failed transfer only if the datagrams have proved that.
func (p *checklist) stalled(w Way) {
	cause := "a firewall resets or limits connections, or the link or a host is overloaded"
	remedy := "check the firewalls on the way, and the loss of packets with ping; try again when the link is idle"
	switch {
	case w.MTU.losesPackets():
		cause = "packets of full size are lost on the way"
		remedy = "correct the MTU"
	case w.MTU.Believed == 0:
		remedy += "; large packets could not be tested, so also try ping -M do -s 1472 " + w.Addr
	}
	p.add(Fail, "bandwidth", "short messages arrive, long ones do not: "+cause, remedy, "bulk data does not arrive")
}

func (p *checklist) speed(q Pair, w Way) {
	found := fmt.Sprintf("%s, round trip %s", cluster.FormatRate(w.Bandwidth), short(w.RTT))
	switch {
	case q.SameMemory():
		p.ok("speed", "%s by TCP; shared memory is faster", found)
	case w.Bandwidth < slowRate:
		p.add(Warn, "speed", "the link is slow: a step must send about twice the bytes of the gradients over it",
			"-codec half halves the traffic, and int8 quarters it; -local 50 synchronises only every 50 steps; "+
				"add -params and -compute to estimate the gain; ethtool DEV shows the negotiated link speed", "%s", found)
	case q.Back > lopsided*w.Bandwidth:
		p.add(Warn, "speed", fmt.Sprintf("the opposite direction is %.0f times as fast (%s): half duplex, a busy link, or another route", q.Back/w.Bandwidth, cluster.FormatRate(q.Back)),
			"check ethtool DEV and ip route get on both hosts", "%s", found)
	case w.RTT > slowRTT:
		p.add(Warn, "speed", "the hosts are far apart, and each step waits for round trips: two for each peer of the ring",
			"use hosts at one site; or use a larger batch or -local 50, so that peers wait less often", "%s", found)
	default:
		p.ok("speed", "%s", found)
	}
}

package memnet

import "net/netip"

// A Fault is what is wrong with the packets from one host to another.
type Fault string

const (
	// DropAll drops all packets. Connections stall in both directions, since acknowledgements are packets too.
	DropAll Fault = "drops all packets"
	// DropNew is a firewall that passes only connections that are open, and answers to the receiver's datagrams.
	DropNew Fault = "drops new connections"
	// RefuseNew is like DropNew, but refuses connections in the name of the receiver.
	RefuseNew Fault = "refuses new connections"
	// DropDatagrams drops UDP.
	DropDatagrams Fault = "drops datagrams"
	// DropLarge drops the packets that are too large for a tunnel, and tells nobody.
	DropLarge Fault = "drops large packets"

	// ResetLong resets a connection once it has carried 40 kB in this direction. Only the sender learns of that.
	ResetLong Fault = "resets long connections"
	// StallLong drops all further packets of such a connection instead.
	StallLong Fault = "stalls long connections"
	// ResetBursts resets a connection on which 20 kB are written at once.
	ResetBursts Fault = "resets connections with bursts"
)

// The limits of these three faults, in bytes.
const (
	longestShort = 40_000
	largestCalm  = 20_000
)

// largestSmall is the largest payload that DropLarge passes.
const largestSmall = 1400

// A way leads from one address to another.
type way struct{ from, to netip.Addr }

func (w way) back() way { return way{w.to, w.from} }

type faultyWay struct {
	way
	fault Fault
}

// Break gives the packets from one address to another a fault, until heal is called. Faults may overlap.
func (n *Net) Break(from, to string, f Fault) (heal func()) {
	key := faultyWay{way{netip.MustParseAddr(from), netip.MustParseAddr(to)}, f}
	n.lock()
	defer n.mu.Unlock()
	n.faults[key]++

	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.faults[key]--
		for p := range n.stuck {
			p.transmit()
		}
	}
}

// The following methods are called with mu held.

func (n *Net) has(w way, f Fault) bool { return n.faults[faultyWay{w, f}] > 0 }

// isCut reports whether TCP cannot pass.
func (n *Net) isCut(w way) bool { return n.has(w, DropAll) || n.has(w.back(), DropAll) }

func (n *Net) isTooLarge(w way, payload []byte) bool {
	return len(payload) > largestSmall && n.has(w, DropLarge)
}

// resets reports whether a write of some bytes ends the connection of a pipe.
func (n *Net) resets(p *pipe, bytes int) bool {
	isLong := p.carried+bytes > longestShort
	return (isLong && n.has(p.way, ResetLong)) || (bytes > largestCalm && n.has(p.way, ResetBursts))
}

// holdsBack reports whether a segment cannot pass for now.
func (n *Net) holdsBack(p *pipe, payload []byte) bool {
	isLong := p.carried+len(payload) > longestShort
	return n.isCut(p.way) || n.isTooLarge(p.way, payload) || (isLong && n.has(p.way, StallLong))
}

// dropsDatagram reports whether a datagram is lost. isAnswer is set if the receiver has sent one the other way.
func (n *Net) dropsDatagram(w way, payload []byte, isAnswer bool) bool {
	hasFirewall := n.has(w, DropNew) || n.has(w, RefuseNew)
	return n.has(w, DropAll) || n.has(w, DropDatagrams) || n.isTooLarge(w, payload) || hasFirewall && !isAnswer
}

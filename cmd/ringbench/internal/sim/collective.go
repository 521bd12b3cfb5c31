package sim

import (
	"math"
	"slices"
	"time"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/ring"
)

// An all-reduce among n peers has 2n(n-1) messages, too many to simulate one by one. But frames are pipelined, so it
// ends when two things have happened: each link has carried its bytes, which is one flow, and the first frame has made
// all steps of the schedule. TestFlowsAgreeWithTheRealCode in package crowd compares that with package allreduce.

// A Collective begins to move a vector, and calls done when all peers have the result.
type Collective func(bytes float64, done func())

const (
	FrameBytes = 512 << 10 // of a frame of package ring/tcp, and of a piece of the algorithm TwoLevel
	meshSites  = 8         // up to so many sites send their chunks straight to each other
)

// Ring returns the ring all-reduce among peers, in their order.
func (n *Net) Ring(peers []int) Collective { return n.ring(peers, false) }

// ring is Ring, or if direct the algorithm Direct, which sends as much in two steps.
func (n *Net) ring(peers []int, direct bool) Collective {
	size := len(peers)
	return func(bytes float64, done func()) {
		All(done, func(part func() func()) {
			n.After(n.criticalPath(peers, bytes, direct), part())
			for i, p := range peers {
				n.Send(p, peers[(i+1)%size], float64(ring.Steps(size))*bytes/float64(size), part())
			}
		})
	}
}

// criticalPath returns the time that the slowest chunk needs for its steps, if it never waits for another.
func (n *Net) criticalPath(peers []int, bytes float64, direct bool) time.Duration {
	if len(peers) < 2 {
		return 0
	}
	chunk := bytes / float64(len(peers))
	frame := min(chunk, FrameBytes)
	lap, shortest, longest, slowest := 0.0, math.Inf(1), 0.0, math.Inf(1)
	for i, p := range peers {
		next := peers[(i+1)%len(peers)]
		hop := n.Latency(p, next).Seconds() + frame/n.Rate(p, next)
		lap, shortest, longest, slowest = lap+hop, min(shortest, hop), max(longest, hop), min(slowest, n.Rate(p, next))
	}
	if lap -= shortest; direct { // a chunk goes round twice, but for two links
		lap = longest
	}
	return Seconds(2*lap + (chunk-frame)/slowest)
}

// AllReduce returns the all-reduce that the runtime takes for large vectors: Ring, or between sites of several peers
// TwoLevel, which reduces within each site, across the sites, and hands the result out within each site.
func (n *Net) AllReduce(peers []int) Collective {
	sites := slices.DeleteFunc(n.bySite(peers), func(s []int) bool { return s == nil })
	if len(sites) < 2 || len(sites) == len(peers) {
		return n.Ring(peers)
	}
	rings := len(sites[0]) // across: of the k-th peers of all sites, or if they differ in size of their first ones
	if slices.ContainsFunc(sites, func(s []int) bool { return len(s) != rings }) {
		rings = 1
	}
	across := make([][]int, rings)
	for k := range across {
		for _, s := range sites {
			across[k] = append(across[k], s[k])
		}
	}
	direct := len(sites) <= meshSites && !n.Sites[n.Peers[peers[0]].Site].Host
	return func(bytes float64, done func()) {
		var within time.Duration // for one piece, since the three stages are pipelined
		for _, s := range sites {
			within = max(within, n.criticalPath(s, min(bytes, FrameBytes), false))
		}
		All(done, func(part func() func()) {
			for _, s := range sites {
				n.Ring(s)(bytes, part())
			}
			for _, a := range across {
				ended := part()
				n.ring(a, direct)(bytes/float64(rings), func() { n.After(within, ended) })
			}
		})
	}
}

func (n *Net) bySite(peers []int) [][]int {
	sites := make([][]int, len(n.Sites))
	for _, p := range peers {
		sites[n.Peers[p].Site] = append(sites[n.Peers[p].Site], p)
	}
	return sites
}

// Step lets the calling process wait for a step of s in which the slowest peer computes for the given time. Each
// bucket goes to reduce when the backward pass has completed it; share is the part of its bytes that a codec leaves.
func (n *Net) Step(s plan.Setup, compute time.Duration, share float64, reduce Collective) {
	began, flying, room := n.now, 0, plan.InFlight
	if s.Cycle > 0 { // with cycles, a bucket waits until the previous one is reduced
		room = 0
	}
	var wake func()
	await := func(most int) {
		for flying > max(most, 0) {
			n.Wait(func(done func()) { wake = done })
		}
	}
	for _, b := range s.Buckets() {
		n.Sleep(began + time.Duration(b.Ready*float64(compute)) - n.now)
		if await(room - b.Bytes); s.Cycle > 0 {
			n.Sleep((s.Cycle - n.now%s.Cycle) % s.Cycle)
		}
		flying += b.Bytes
		reduce(share*float64(b.Bytes), func() {
			if flying -= b.Bytes; wake != nil {
				wake()
				wake = nil
			}
		})
	}
	await(0)
	n.Sleep(began + compute - n.now)
}

// SetupOf returns the size, the layers and the time of a model.
func SetupOf(m bench.Model) plan.Setup {
	s := plan.Setup{Params: m.Params(), Compute: m.Compute}
	for _, l := range slices.Backward(m.Layers) {
		s.Layers = append(s.Layers, plan.Layer{Params: bench.Model{Layers: []bench.Layer{l}}.Params(), Work: l.Work})
	}
	return s
}

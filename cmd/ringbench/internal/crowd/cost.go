package crowd

import (
	"math/bits"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// The costs that Play reports, and closed formulas that give the same costs for more
// peers than can be simulated. The formulas count chords: links across the ring, to the peers 2, 4, 8, … ahead.

// A Cost is the time and traffic of an event, or of a part of one.
type Cost struct {
	MS       float64 `json:"ms"`       // until all peers are done
	Messages float64 `json:"messages"` // sent per peer, on average, not counting Linking
	Most     int     `json:"most"`     // the most messages that any one peer sends
	Calls    float64 `json:"calls"`    // connections opened per peer, on average
	Linking  float64 `json:"linking"`  // messages sent per peer to open and close links, on average
	Bytes    float64 `json:"bytes"`    // sent per peer, on average
}

// ofLinks counts all messages as Linking.
func (c Cost) ofLinks() Cost {
	c.Linking, c.Messages, c.Most = c.Messages, 0, 0
	return c
}

// A Part is one phase of an event. It begins when all peers have finished the previous phase.
type Part struct {
	Name string `json:"part"`
	Cost
}

// A Row is the cost of one event for one number of peers. Its Most is the sum of the parts' Most.
type Row struct {
	Peers int    `json:"np"`
	Event string `json:"event"`
	Cost
	Played bool   `json:"played"` // if false, only the agreement on views was simulated, and the rest computed
	Parts  []Part `json:"parts"`
}

func (r *Row) add(p Part) {
	r.Parts = append(r.Parts, p)
	r.MS += p.MS
	r.Messages += p.Messages
	r.Most += p.Most
	r.Calls += p.Calls
	r.Linking += p.Linking
	r.Bytes += p.Bytes
}

// The formulas below follow the schedules of packages ring and allreduce. TestSchedule
// compares them with the simulation.

// maxRingOnly is the largest group that gathers and broadcasts around the ring instead of over chords.
const maxRingOnly = 4

// gatherCost returns the cost of an all-gather of blob bytes per peer. Over chords it costs
// as much as an all-reduce whose vector is a blob with a length byte.
func (l Links) gatherCost(size, blob int) (c Cost) {
	if size > maxRingOnly {
		return l.allReduceCost(size, 1+blob)
	}
	for range size - 1 {
		c.frame(blob)
		c.MS += ms(l.transitTime(ring.HeaderBytes + blob))
	}
	return c
}

// allReduceCost returns the cost of an all-reduce by dissemination over chords. In each round a peer
// sends the vectors that the receiver lacks. The last round adds no time if it needs none of the
// vectors from the round before.
func (l Links) allReduceCost(size, vector int) (c Cost) {
	for _, stride := range strides(size) {
		vectors := min(stride, size-stride)
		c.frame(vectors * vector)
		if stride == 1 || vectors > stride/2 {
			c.MS += ms(l.transitTime(ring.HeaderBytes + vectors*vector))
		}
	}
	return c
}

// strides returns the distances, in ranks, of the links that a peer dials.
func strides(size int) []int { return append([]int{1}, ring.Strides(size)...) }

func (c *Cost) frame(body int) {
	c.Messages++
	c.Most++
	c.Bytes += float64(ring.HeaderBytes + body)
}

// transitTime returns the time from sending a message to its arrival.
func (l Links) transitTime(bytes int) time.Duration {
	return l.Latency + time.Duration(float64(bytes)/l.Rate*1e9)
}

// openCost returns the cost of opening a ring whose peer IDs have name bytes. All links are opened concurrently.
func (l Links) openCost(size, name int) Cost {
	links := len(strides(size))
	c := Cost{MS: 2 * ms(l.Latency), Messages: float64(links * len(handshake)), Most: links * len(handshake), Calls: float64(links)}
	for i, bytes := range handshake {
		if i == 0 {
			bytes += 2 * name
		}
		c.MS += ms(l.transitTime(links * bytes))
		c.Bytes += float64(links * bytes)
	}
	return c
}

// broadcastCost returns the cost of a broadcast. Each peer sends an empty frame to the next, and all but the root
// receive the payload. Over chords it takes one hop for each bit set in the peer's distance from the root.
func (l Links) broadcastCost(size, bytes int) Cost {
	c := Cost{Most: 1 + len(strides(size))}
	if size <= maxRingOnly {
		c.Most, c.MS = 2, l.gatherCost(size, bytes).MS // as many hops as an all-gather
	}
	for away := range size {
		c.MS = max(c.MS, float64(bits.OnesCount(uint(away)))*ms(l.transitTime(ring.HeaderBytes+bytes)))
	}
	senders := 1 - 1/float64(size)
	c.Messages = 1 + senders
	c.Bytes = ring.HeaderBytes + senders*float64(ring.HeaderBytes+bytes)
	return c
}

// closeCost returns the cost of closing a ring: a final frame of text bytes from both ends of each link.
func closeCost(size, text int) (c Cost) {
	for range 2 * len(strides(size)) {
		c.frame(text)
	}
	return c
}
